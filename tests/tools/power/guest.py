"""The machine whose power is cut: User-Mode Linux with a node inside.

This module builds two versions of the server and the disk images, boots the guest, exchanges bytes
over its serial lines, and kills it.

The guest's page cache is lost with the guest. Data that its kernel has passed to the block device
survives in the host's page cache. So a write that was not synced is lost, as in a power cut,
because the guest writes nothing back by itself (`init`).

A write counts as acknowledged once this process has read the reply. Replies that are in a pipe when
the guest is killed had already left the machine, so they are read after the kill and also count.
"""

import os
import pathlib
import selectors
import shutil
import signal
import subprocess
import time

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[2]
KERNEL = "linux.uml"
BUSYBOX = "/bin/busybox"
PACKAGES = "user-mode-linux busybox-static e2fsprogs"
LINES = 6
MEMORY = "1G"
DISK_BYTES = 4 << 30
# How long this script waits for the guest. This is longer than any boot, even on a busy machine.
TIMEOUT_SECONDS = 120.0
# A working guest prints fewer lines than this. If a guest prints more, the test ends.
CONSOLE_LINES_MAX = 5000


class TestError(Exception):
    """The test itself cannot continue. This is no error of the server."""


def missing():
    """The packages that must be installed, or an empty string."""
    found = all(shutil.which(tool) for tool in (KERNEL, "mke2fs", "cargo", "ldd"))
    return "" if found and os.access(BUSYBOX, os.X_OK) else PACKAGES


def build_servers():
    """Builds the servers.

    Returns name → path: the build of deploy/install, and the same with a journal that does not sync.
    """
    plain, unsynced = ROOT / "target", ROOT / "target" / "no-sync"
    for target, extra in ((plain, {}), (unsynced, {"RUSTC_WORKSPACE_WRAPPER": str(HERE / "without-sync")})):
        command = ["cargo", "build", "--quiet", "--locked", "--profile", "local", "--bin", "quorate-server"]
        environment = dict(os.environ, CARGO_TARGET_DIR=str(target), CARGO_BUILD_BUILD_DIR=str(plain), **extra)
        subprocess.run(command, cwd=ROOT, env=environment, check=True)
    return {"sync": plain / "local" / "quorate-server", "no-sync": unsynced / "local" / "quorate-server"}


def libraries(binary):
    """The shared libraries of a program, including the loader."""
    listed = subprocess.run(["ldd", binary], check=True, capture_output=True, text=True).stdout
    words = (word for line in listed.splitlines() for word in line.split())
    return [word for word in words if word.startswith("/")]


def make_root(work, init, programs, files):
    """Creates a read-only image with busybox, the script `init`, and programs with their libraries.

    `programs` maps paths in the guest to paths on the host. `files` maps paths in the guest to bytes.
    """
    tree = work / "root"

    def place(path):
        inside = tree / str(path).lstrip("/")
        inside.parent.mkdir(parents=True, exist_ok=True)
        return inside

    for name in ("bin", "dev", "proc", "tmp", "data"):
        (tree / name).mkdir(parents=True)
    shutil.copy(BUSYBOX, tree / "bin/busybox")
    for applet in subprocess.run([BUSYBOX, "--list"], check=True, capture_output=True, text=True).stdout.split():
        if applet != "busybox":
            (tree / "bin" / applet).symlink_to("busybox")
    for name, path in programs.items():
        shutil.copy(path, place(name))
        for library in libraries(path):
            shutil.copy(library, place(library))
            # The guest has no ld.so.cache, so its loader searches only the standard directories.
            shutil.copy(library, place(f"/lib/{os.path.basename(library)}"))
    for name, contents in files.items():
        place(name).write_bytes(contents)
    (tree / "init").write_text(init)
    os.chmod(tree / "init", 0o755)
    size = sum(file.stat().st_size for file in tree.rglob("*") if file.is_file() and not file.is_symlink())
    return make_image(work / "root.img", size + size // 8 + (32 << 20), "-d", str(tree))


def make_disk(path):
    """Creates an empty file system for the node's data."""
    return make_image(path, DISK_BYTES)


def make_image(path, size, *options):
    path.unlink(missing_ok=True)
    with open(path, "wb") as file:
        file.truncate(size)
    subprocess.run(["mke2fs", "-q", "-F", "-t", "ext4", "-m", "0", *options, str(path)], check=True)
    return path


def bytes_read(process):
    return int(pathlib.Path(f"/proc/{process}/io").read_text().split()[1])


class Guest:
    """One run of the machine, from power on to the cut."""

    alive = None

    def __init__(self, work, root, disk, **variables):
        """Boots the machine. Its `init` gets the variables."""
        self.console_lines = []
        self.inbox = [bytearray() for _ in range(LINES)]
        self.ended = False
        self._console = bytearray()
        self._outbox = [bytearray() for _ in range(LINES + 1)]
        self._selector = selectors.DefaultSelector()
        theirs, channels, self._to = [], [], []
        for line in range(LINES + 1):
            (read_in, write_in), (read_out, write_out) = os.pipe(), os.pipe()
            theirs += [read_in, write_out]
            channels.append(f"ssl{line}=fd:{read_in},fd:{write_out}")
            self._to.append(write_in)
            self._listen(read_out, line)
            os.set_blocking(write_in, False)
        console, says = os.pipe()
        self._listen(console, None)
        command = [KERNEL, f"mem={MEMORY}", f"ubd0r={root}", f"ubd1={disk}", "root=/dev/ubda", "ro", "init=/init"]
        command += ["quiet", "con=null", f"con0=null,fd:{says}", "ssl=null", *channels, f"uml_dir={work / 'uml'}"]
        command += [f"{name}={value}" for name, value in variables.items()]
        # The kernel's messages also go to this pipe, never to a file, because a dying guest can
        # print gigabytes.
        options = {"stdin": subprocess.DEVNULL, "stdout": says, "stderr": says, "start_new_session": True}
        self._process = subprocess.Popen(command, pass_fds=[*theirs, says], **options)
        # This shell kills the guest when its standard input closes. So the guest ends even if this
        # script is killed.
        watch = ["sh", "-c", f"read -r _; kill -9 -- -{self._process.pid}"]
        self._watch = subprocess.Popen(watch, stdin=subprocess.PIPE, start_new_session=True)
        Guest.alive = self
        for fd in (*theirs, says):
            os.close(fd)

    def _listen(self, fd, line):
        os.set_blocking(fd, False)
        self._selector.register(fd, selectors.EVENT_READ, line)

    def send(self, line, data):
        """Queues bytes for a serial line."""
        self._outbox[line] += data
        self._flush(line)

    def _flush(self, line):
        out = self._outbox[line]
        try:
            while out:
                del out[: os.write(self._to[line], out[:4096])]
        except BlockingIOError:
            pass
        except BrokenPipeError:
            out.clear()

    def pump(self, seconds):
        """Sends queued bytes to the guest and receives its output.

        Returns when some output has arrived, at the latest after this time.
        """
        if any(self._outbox):
            seconds = min(seconds, 0.002)
        for line in range(len(self._outbox)):
            self._flush(line)
        for key, _ in self._selector.select(max(seconds, 0)):
            self._take(key)

    def _take(self, key):
        data = os.read(key.fd, 1 << 16)
        if not data:
            self._selector.unregister(key.fd)
            os.close(key.fd)
            self.ended = self.ended or key.data is None
        elif key.data is None:
            self._console += data
            *whole, rest = bytes(self._console).split(b"\n")
            self._console[:] = rest
            self.console_lines += [line.decode(errors="replace").strip() for line in whole]
            if len(self.console_lines) > CONSOLE_LINES_MAX:
                raise TestError("\n".join(["the guest printed too many lines:", *self.console_lines[-20:]]))
        elif key.data < LINES:
            self.inbox[key.data] += data

    def has_printed(self, words):
        return any(line.startswith(words) for line in self.console_lines)

    def wait_for(self, words, until=None):
        """Waits until the guest prints a line that begins with `words`.

        Returns False if the time `until` passes or the guest ends before that.
        """
        limit = time.monotonic() + TIMEOUT_SECONDS
        while not self.has_printed(words):
            now = time.monotonic()
            if self.has_printed("POWER broken") or now > limit:
                raise TestError("\n".join(["the guest did not start:", *self.console_lines[-20:]]))
            if self.ended or self.has_printed("POWER exit") or (until is not None and now >= until):
                return False
            self.pump(0.05 if until is None else min(0.05, until - now))
        return True

    def hang_disk(self):
        """Stops the kernel's disk thread. From then on nothing reaches the disk, while everything else
        continues.

        The disk thread is the one of the kernel's host processes that has read the most.
        """
        kernel = pathlib.Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children")
        try:
            thread = max(kernel.read_text().split(), key=bytes_read)
            os.kill(int(thread), signal.SIGSTOP)
        except (OSError, ValueError) as error:
            raise TestError(f"the guest's disk thread was not found: {error}") from error

    def cut(self):
        """Cuts the power: kills the kernel, its disk thread and all its processes at once, and reads
        the remaining output.
        """
        self.kill()
        # Every process that could still write to the disk holds pipes to this script open. So when
        # all pipes are closed, these processes have ended.
        limit = time.monotonic() + TIMEOUT_SECONDS
        while self._selector.get_map():
            if time.monotonic() > limit:
                raise TestError("some processes of the guest did not end")
            self.pump(0.05)
        for fd in self._to:
            os.close(fd)
        self._selector.close()

    def kill(self):
        """Kills the guest.

        Its disk thread may take a moment longer to end, and `cut` waits for it.
        """
        Guest.alive = None
        self._watch.kill()
        self._watch.wait()
        self._watch.stdin.close()
        try:
            os.killpg(self._process.pid, signal.SIGKILL)
        except ProcessLookupError:
            pass
        self._process.wait()
