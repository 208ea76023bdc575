"""The program of an executor's task. It travels with each job, so it imports nothing of this package.

Its start is most of the time of a short call, so it imports other modules only when it needs them.
"""

import os
import pickle
import sys

# The servers show a result with this prefix only to the job's owner and to operators.
CALLS, OUTCOMES = ".slotkeeper-calls", ".slotkeeper-outcomes"


def dumps(value: object) -> bytes:
    try:
        return pickle.dumps(value)
    except Exception:
        import cloudpickle  # type: ignore[import-untyped, import-not-found, unused-ignore]

        return bytes(cloudpickle.dumps(value))


def outcome_of(function: bytes, arguments: bytes) -> "tuple[bytes | None, str | None]":
    """The result and None, or the exception and its traceback. An exception that cannot be pickled is None."""
    try:
        args, kwargs = pickle.loads(arguments)
        return dumps(pickle.loads(function)(*args, **kwargs)), None
    except BaseException as error:
        import traceback

        text = traceback.format_exc()
        try:
            return dumps(error), text
        except Exception:
            return None, text


def main() -> None:
    folder = os.path.dirname(os.path.abspath(__file__))
    with open(os.path.join(folder, CALLS), "rb") as file:
        version, function, chunks = pickle.load(file)
    # The bytecode of another version can crash the interpreter.
    if version != sys.version_info[:2]:
        sys.exit(f"the caller has Python {version[0]}.{version[1]}, but {sys.executable} is {sys.version.split()[0]}")

    outcomes = [outcome_of(function, arguments) for arguments in chunks[int(os.environ["SLOTKEEPER_TASK_INDEX"])]]
    with open(os.path.join(folder, OUTCOMES), "wb") as output:
        pickle.dump(outcomes, output)


if __name__ == "__main__":
    main()
