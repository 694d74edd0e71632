"""Prints `ITEM: what` for each break of the API. `.ci/client-apis` passes two directories."""

import sys

import griffe

# Only the library creates these.
INTERNAL = {
    f"{name}.__init__"
    for name in ("AsyncJobHandle", "JobHandle", "AsyncLock", "AsyncWorker", "Lock", "Worker", "_WorkerBase")
} | {
    f"{prefix}Task{name}.__init__"
    for prefix in ("", "Async")
    for name in ("Client", "Handle", "Job", "Worker")
}


def load(directory):
    return griffe.load("quorate", search_paths=[directory], try_relative_path=False, resolve_aliases=True)


def concerns_programs(breakage):
    path = breakage.obj.path.split(".")
    # Celery calls the methods of the transport and the backend, and its base classes have them too.
    is_for_celery = path[-2] in ("Transport", "Backend")
    # griffe takes the expression that initializes an attribute for its value.
    is_value = breakage.kind is griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE
    # `further_breaks` checks the bases that a program can name. griffe does not read `Generic`.
    is_base = breakage.kind is griffe.BreakageKind.CLASS_REMOVED_BASE or path[-1] == "__class_getitem__"
    return not (is_for_celery or is_value or is_base or ".".join(path[-2:]) in INTERNAL)


def line_for(breakage):
    parameters = (it for it in (breakage.old_value, breakage.new_value) if isinstance(it, griffe.Parameter))
    item = ".".join([breakage.obj.path, *{it.name for it in parameters}])
    return f"{item}: {breakage.kind.value}"


def ancestors(cls):
    return {str(base) for one in (cls, *cls.mro()) for base in one.bases}


def fields(cls):
    return [name for name, member in cls.members.items() if member.is_attribute]


def is_awaited(member):
    """A context manager is called in the same way, whichever `def` has made it."""
    return "async" in member.labels and not any("contextmanager" in str(it.value) for it in member.decorators)


def further_breaks(old, new):
    """Yields what griffe does not look for."""
    for name in map(str, old.exports):
        if name not in map(str, new.exports) or name not in new.members:
            yield f"{name}: it is no longer exported"
        elif old[name].is_class and new[name].is_class:
            internal = {base.name for base in old[name].mro()} - set(map(str, old.exports))
            for base in ancestors(old[name]) - ancestors(new[name]) - internal:
                yield f"{name}: it is no longer a subclass of {base}"
            if "NamedTuple" in ancestors(old[name]) and fields(old[name]) != fields(new[name]):
                yield f"{name}: the tuple has other fields"
            for member in old[name].members.values():
                present = new[name].all_members.get(member.name, member)
                if member.is_public and is_awaited(member) != is_awaited(present):
                    yield f"{name}.{member.name}: it has changed between def and async def"


if __name__ == "__main__":
    old, new = map(load, sys.argv[1:])
    breaks = [line_for(one) for one in griffe.find_breaking_changes(old, new) if concerns_programs(one)]
    for line in *breaks, *further_breaks(old, new):
        print(line)
