"""Stands for the caller's script in a process that a call starts with the method `spawn` or `forkserver`."""

if __name__ == "__mp_main__":
    # The script's own names go into these globals, so this module keeps none.
    __import__("importlib").import_module("_slotkeeper_runner.runner").define_in_child(globals())
