"""Small programs, each with what it prints under `ProcessPoolExecutor`. Many follow a bug report of another executor.

A program makes its executor with `pools.make`, and is started in its project's folder.
"""

from dataclasses import dataclass, field

POOLS = """
import concurrent.futures, os, signal

# In the background, the tests inherit an ignored SIGINT.
signal.signal(signal.SIGINT, signal.default_int_handler)

def make(max_workers=2, **options):
    if "SLOTKEEPER_SERVERS" not in os.environ:
        return concurrent.futures.ProcessPoolExecutor(max_workers, **options)
    import slotkeeper
    return slotkeeper.Executor(slotkeeper.Client(timeout=120), max_workers, dir=".", **options)

def outcome(future):
    try:
        return future.result()
    except BaseException as error:
        return type(error).__name__
"""


@dataclass
class Program:
    """If the executor prints something else, `differs` has that, and the words with which the manual says so."""

    source: str
    prints: str
    differs: tuple[str, str] | None = None
    path: str = "main.py"
    arguments: tuple[str, ...] = ()
    others: dict[str, str] = field(default_factory=dict)
    since: tuple[int, int] = (3, 9)


PROGRAMS = {
    # submitit 12
    "the folder of the script": Program(
        """
        import os, sys
        sys.path += [".", "libraries"]
        import pools, scoring, weights
        def work():
            with open(os.path.join(os.path.dirname(__file__), "points")) as points:
                return scoring.score(int(points.read())), weights.UNIT, sys.argv[1:], __name__ in ("__main__", "__mp_main__")
        if __name__ == "__main__":
            with pools.make() as pool:
                print(pool.submit(work).result())
        """,
        "(42, 'kg', ['--fast'], True)",
        path="scripts/rank.py",
        arguments=("scripts/rank.py", "--fast"),
        others={
            "scripts/scoring.py": "def score(n): return 3 * n",
            "scripts/points": "14",
            "libraries/weights.py": "UNIT = 'kg'",
        },
    ),
    "a module of a package": Program(
        """
        import pools
        from . import scoring
        def work():
            from .units import UNIT
            return scoring.score(14), UNIT
        if __name__ == "__main__":
            with pools.make() as pool:
                print(pool.submit(work).result())
        """,
        "(42, 'kg')",
        path="game/rank.py",
        arguments=("-m", "game.rank"),
        others={"game/__init__.py": "", "game/scoring.py": "def score(n): return 3 * n", "game/units.py": "UNIT = 'kg'"},
    ),
    # distributed 3472 and 6803, marimo 9762
    "a pool inside a call": Program(
        """
        import collections, multiprocessing, pickle, pools
        Cube = collections.namedtuple("Cube", "volume")
        POWER = 3
        def cube(side): return Cube(side**POWER)
        def volume(method):
            assert pickle.loads(pickle.dumps(cube)) is cube
            with multiprocessing.get_context(method).Pool(1) as cores:
                return cores.map(cube, range(4))[-1]
        if __name__ == "__main__":
            with pools.make(1) as pool:
                print([(type(found) is Cube, found.volume) for found in pool.map(volume, ["fork", "forkserver", "spawn"])])
        """,
        "[(True, 27), (True, 27), (True, 27)]",
    ),
    # cloudpickle 101, 195, 376 and 439
    "the classes of the script": Program(
        """
        import dataclasses, enum, pools
        RATE = 1
        class Colour(enum.Enum):
            RED = 1
        class Base:
            made = 0
            def rate(self): return RATE
        class Model(Base):
            @dataclasses.dataclass(frozen=True)
            class Size:
                layers: int
        class Point:
            __slots__ = ("x",)
        class Refusal(Exception): pass
        def train(size):
            point = Point()
            point.x = size.layers
            return Model(), Colour.RED, dataclasses.replace(size, layers=3), point, Model, train
        def refuse(): raise Refusal("no")
        if __name__ == "__main__":
            with pools.make() as pool:
                trained, refused = pool.submit(train, Model.Size(2)), pool.submit(refuse)
                Base.made += 1
            model, colour, size, point, kind, function = trained.result()
            RATE = 10
            print(model.rate(), Base.made, colour is Colour.RED, size == Model.Size(3), point.x, kind is Model, function is train)
            print(type(refused.exception()) is Refusal, "in refuse" in str(refused.exception().__cause__))
        """,
        "10 1 True True 2 True True\nTrue True",
    ),
    # loky 206, 215 and 359
    "an initializer and the globals": Program(
        """
        import pools
        FACTOR, OPENED, COUNT = None, {}, 0
        class Cache:
            model = None
        def prepare(factor):
            global FACTOR
            FACTOR, OPENED["table"], Cache.model = factor, "open", "loaded"
        def count():
            global COUNT
            COUNT += 1
            return COUNT
        def work(number): return number * FACTOR, OPENED, Cache.model, count()
        if __name__ == "__main__":
            with pools.make(1, initializer=prepare, initargs=[10]) as pool:
                print([call.result() for call in [pool.submit(count), pool.submit(work, 2), pool.submit(count)]], FACTOR, COUNT)
            with pools.make(1, initializer=int, initargs=["x"]) as pool:
                print(isinstance(pool.submit(count).exception(), pools.concurrent.futures.process.BrokenProcessPool))
        """,
        "[1, (20, {'table': 'open'}, 'loaded', 2), 3] None 0\nTrue",
    ),
    "a task keeps its own values": Program(
        """
        import functools, pools
        BUFFER, RATE = [], 1
        class Model:
            loaded, scale = [], 1
            def load(self): return self.loaded.append(0) or len(self.loaded)
        @functools.lru_cache(maxsize=None)
        def square(number): return number * number
        def work(number, seen=[]):
            BUFFER.append(square(2)), seen.append(RATE)
            return len(BUFFER), len(seen), Model().load(), square.cache_info().hits
        def look(model): return len(BUFFER), len(model.loaded), square(2)
        if __name__ == "__main__":
            with pools.make(1) as pool:
                print(pool.submit(work, 1).result(), pool.submit(look, Model()).result())
                RATE = Model.scale = 2
                print(pool.submit(work, 2).result(), pool.submit(look, Model()).result())
        """,
        "(1, 1, 1, 0) (1, 1, 4)\n(2, 2, 2, 2) (2, 2, 4)",
    ),
    "globals that share objects": Program(
        """
        import pools
        class Node:
            kinds = []
            def __init_subclass__(cls): KINDS.append(cls)
            def __setstate__(self, state): vars(self).update(state, is_loaded=True)
        KINDS = Node.kinds
        class Leaf(Node): pass
        MODEL, OPTIMIZER = Leaf(), Node()
        MODEL.weights, MODEL.peer, OPTIMIZER.peer = [0], OPTIMIZER, MODEL
        SETTINGS = {"weights": MODEL.weights, "rate": 1}
        def step(): SETTINGS["weights"][0] += 1
        def score(): return MODEL.weights[0]
        def links(): return OPTIMIZER.peer is MODEL, MODEL.peer is OPTIMIZER, Leaf.kinds is KINDS, len(KINDS)
        if __name__ == "__main__":
            with pools.make(1) as pool:
                for SETTINGS["rate"] in (1, 2, 3):
                    print([pool.submit(call).result() for call in (step, score, links)][1:])
        """,
        "\n".join(f"[{steps}, (True, True, True, 1)]" for steps in (1, 2, 3)),
    ),
    "what calls print": Program(
        """
        import pools
        if __name__ == "__main__":
            with pools.make(1, initializer=print, initargs=["ready"]) as pool:
                pool.submit(print, "first", flush=True).result()
                pool.submit(print, "second", flush=True).result()
                print("returned")
        """,
        "ready\nfirst\nsecond\nreturned",
    ),
    "a traceback": Program(
        """
        import pools
        def divide(divisor):
            return 1 / divisor
        if __name__ == "__main__":
            with pools.make() as pool:
                print('main.py", line 4, in divide\\n    return 1 / divisor' in str(pool.submit(divide, 0).exception().__cause__))
        """,
        "True",
    ),
    # ray 5766 and 31099
    "what cloudpickle alone cannot send": Program(
        """
        import functools, threading, typing, pools
        LOCK, MISSING, Metres = threading.Lock(), object(), typing.NewType("Metres", int)
        @functools.lru_cache(maxsize=None)
        def fibonacci(n): return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)
        @functools.singledispatch
        def kind(value): return "other"
        kind.register(tuple, lambda value: "tuple")
        class Row(typing.NamedTuple):
            size: int
        class Table:
            @functools.cached_property
            def size(self): return Metres(4)
        def work(default=MISSING):
            with LOCK:
                return fibonacci(50), default is MISSING, Table().size, kind(Row(1))
        if __name__ == "__main__":
            with pools.make() as pool:
                print(pool.submit(work).result(), pool.submit(fibonacci, 10).result())
        """,
        "(12586269025, True, 4, 'tuple') 55",
    ),
    # distributed 3733, joblib 1055
    "each call has its own arguments": Program(
        """
        import functools, pools
        def grow(table, number, inner=None):
            table.append(number)
            return len(table), inner is None or inner is table[0]
        if __name__ == "__main__":
            table = [[row] for row in range(20_000)]
            with pools.make(1) as pool:
                print(set(pool.map(functools.partial(grow, table), range(5))), pool.submit(grow, table, 0, table[0]).result())
                table.append([0])
                print(pool.submit(grow, table, 0).result())
        """,
        "{(20001, True)} (20001, True)\n(20002, True)",
    ),
    # executorlib 1057, Parsl 546
    "failures of single calls": Program(
        """
        import sys, threading, pools
        def lock(): return threading.Lock()
        def read(): return sys.stdin.read()
        if __name__ == "__main__":
            with pools.make() as pool:
                calls = [(id, threading.Lock()), (lock,), (sys.exit, 3), (divmod, 1, 0), (read,), (abs, -1)]
                print([pools.outcome(call) for call in [pool.submit(*call) for call in calls]])
                results = pool.map(abs, [-1, threading.Lock(), -3])
                try:
                    print(next(results))
                    next(results)
                except TypeError:
                    print("TypeError")
            try:
                pool.submit(abs, 1)
            except RuntimeError as error:
                print(error)
        """,
        "['TypeError', 'TypeError', 'SystemExit', 'ZeroDivisionError', '', 1]\n1\nTypeError\n"
        "cannot schedule new futures after shutdown",
    ),
    "a thread that lingers": Program(
        """
        import os, threading, time, pools
        def wait_for(path):
            while not os.path.exists(path):
                time.sleep(0.02)
        def work(path):
            threading.Thread(target=wait_for, args=[path]).start()
            return "returned"
        if __name__ == "__main__":
            with pools.make() as pool:
                print(pool.submit(work, os.path.abspath("go")).result())
                open("go", "w").close()
        """,
        "returned",
    ),
    "an exit without shutdown": Program(
        """
        import time, pools
        if __name__ == "__main__":
            pools.make().submit(time.sleep, 0.2).add_done_callback(lambda call: print("ended", call.result()))
        """,
        "ended None",
    ),
    # webknossos-libs 838. A terminal sends the signal to the whole process group.
    **{
        f"Ctrl-C {name}": Program(
            f"""
            import atexit, contextlib, os, signal, time, pools
            def work(path):
                open(path, "w").close()
                time.sleep(3600)
            if __name__ == "__main__":
                atexit.register(print, "ended")
                pool = pools.make(1)
                with {context}:
                    call = pool.submit(work, os.path.abspath("started"))
                    while not os.path.exists("started"):
                        time.sleep(0.02)
                    os.killpg(0, signal.SIGINT)
                    call.result()
            """,
            "ended",
        )
        for name, context in {"inside with": "pool", "without with": "contextlib.nullcontext()"}.items()
    },
    "lazy imports and annotations": Program(
        """
        import pools
        lazy import json
        lazy import xml.dom.minidom
        lazy import not_installed
        lazy from fractions import Fraction
        type Tree = list[Tree] | int
        def size(tree: Tree): return 1
        def work(is_special: Undefined = False):
            if is_special and size(0):
                return not_installed.answer
            return json.dumps(str(Fraction(2, 4))), xml.dom.minidom.parseString("<a/>").firstChild.tagName
        if __name__ == "__main__":
            with pools.make() as pool:
                print(pool.submit(work).result(), pools.outcome(pool.submit(work, True)))
        """,
        "('\"1/2\"', 'a') ModuleNotFoundError",
        since=(3, 15),
    ),
    "a process for each call": Program(
        """
        import os, pools
        if __name__ == "__main__":
            with pools.make(1, max_tasks_per_child=1) as pool:
                print(len({call.result() for call in [pool.submit(os.getpid) for _ in range(2)]}))
        """,
        "2",
        since=(3, 11),
    ),
    "a crash": Program(
        """
        import os, pools
        if __name__ == "__main__":
            with pools.make(1) as pool:
                print([pools.outcome(call) for call in [pool.submit(os._exit, 1), pool.submit(abs, -2)]])
        """,
        "['BrokenProcessPool', 'BrokenProcessPool']",
        differs=("['TaskFailed', 2]", "A crash fails only its own call"),
    ),
    "a global that the program changes": Program(
        """
        import pools
        RATE, LIMITS = 1, [1]
        class Settings:
            scale = 1
        def rate(): return RATE, LIMITS, Settings.scale
        if __name__ == "__main__":
            with pools.make(1) as pool:
                pool.submit(rate).result()
                RATE = LIMITS[0] = Settings.scale = 2
                print(pool.submit(rate).result())
        """,
        "(1, [1], 1)",
        differs=("(2, [2], 2)", "the globals that it uses, as they are at its submission"),
    ),
    "a lambda in a program without a file": Program(
        """
        import pools
        def double(number): return 2 * number
        with pools.make() as pool:
            print(pool.submit(lambda: double(21)).exception() is None)
        """,
        "False",
        differs=("True", "lambdas and notebooks work"),
        arguments=("-c", "exec(open('main.py').read())"),
    ),
}
