"""Pickles of public types pass between this library and the released ones."""

import dataclasses
import pickle
import subprocess
import sys
import unittest
from pathlib import Path

import quorate

# The types that the pickles of 0.5.0 name by a private module.
RELEASED_MODULES = {
    "quorate._arguments": ["Fence"],
    "quorate._async_client": ["AsyncClient"],
    "quorate._blocking": ["Client", "JobHandle", "Lock", "Worker"],
    "quorate._history": ["JobEntry", "JobEvent", "JobParent"],
    "quorate._hooks": ["Hook", "Publication"],
    "quorate._job_handles": ["AsyncJobHandle"],
    "quorate._job_info": ["JobGroupInfo", "JobInfo"],
    "quorate._jobs": ["Child", "DeadLetter", "Job"],
    "quorate._locks": ["AsyncLock"],
    "quorate._messages": ["Message", "Published"],
    "quorate._observers": ["Member", "Versioned", "VersionedHash"],
    "quorate._schedules": ["Schedule"],
    "quorate._tenants": ["TenantInfo"],
    "quorate._transaction": ["Transaction"],
    "quorate._worker": ["AsyncWorker"],
}
DEAD_LETTER_OF_0_5_0 = bytes.fromhex(
    "80049559000000000000008c0d71756f726174652e5f6a6f6273948c0a446561644c65747465729493942981947d9428"
    "8c05746f7069639443056d61696c73948c0567726f757094430764656661756c74948c06726561736f6e948c03776879"
    "9475622e"
)


class PickleTest(unittest.TestCase):
    def test_a_released_value_loads(self) -> None:
        expected = quorate.DeadLetter(topic=b"mails", group=b"default", reason="why")
        self.assertEqual(pickle.loads(DEAD_LETTER_OF_0_5_0), expected)

    def test_each_released_name_loads(self) -> None:
        for module, names in RELEASED_MODULES.items():
            for name in names:
                self.assertIs(pickle.loads(f"c{module}\n{name}\n.".encode()), getattr(quorate, name))

    def test_a_released_name_loads_before_the_package_is_imported(self) -> None:
        source = r"import pickle; print(pickle.loads(b'cquorate._job_info\nJobInfo\n.').__name__)"
        output = subprocess.check_output(
            [sys.executable, "-c", source], cwd=Path(quorate.__file__).parents[1]
        )
        self.assertEqual(output.strip(), b"JobInfo")

    def test_values_name_modules_that_the_release_has(self) -> None:
        for module, names in RELEASED_MODULES.items():
            # A job and its children refer to their worker, which cannot be pickled.
            for name in set(names) - {"Job", "Child"}:
                kind = getattr(quorate, name)
                if dataclasses.is_dataclass(kind) or issubclass(kind, tuple | quorate.Transaction):
                    self.assertEqual(kind.__module__, module, name)
