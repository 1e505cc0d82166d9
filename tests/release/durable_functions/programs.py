"""Generated job functions, and what happens while they wait. All follows from a seed.

A program is Python source. Its effects are the calls of ``effect`` and of ``write``, which also
stores a row. Its result is ``seen``: the values that its steps have given it.
"""

import re
from dataclasses import dataclass, field
from random import Random  # noqa: TID251

#: A wait of this many seconds outlasts a search with real pumps.
NEVER = 100_000


@dataclass
class Program:
    """Times are seconds from the enqueue."""

    seed: int
    is_async: bool
    lines: list[str] = field(default_factory=list)
    #: The time, name and value of each event.
    events: list[tuple[float, str, int]] = field(default_factory=list)
    #: When the queue is paused and resumed.
    pause: tuple[float, float] | None = None
    #: When an operator requeues the dead parts, and when one deletes those that were gathered.
    requeue_at: float | None = None
    delete_at: float | None = None
    #: For each of the first attempts, the checkpoint after which it is stopped.
    stops: list[int] = field(default_factory=list)
    may_be_refused: bool = False

    def source(self, *, is_async):
        body = "\n".join(
            ["async def program(ctx):", "    seen = []", *self.lines, "    return seen"]
        )
        if is_async:
            return body
        return (
            re.sub(r"await ctx\.a", "ctx.", body)
            .replace("async def", "def")
            .replace("aeffect", "effect")
        )


def generate(seed, *, is_timeless=False):
    """Return a program. The effects of a timeless one do not depend on how fast it runs."""
    return _ProgramWriter(seed, is_timeless=is_timeless).write()


class _ProgramWriter:
    def __init__(self, seed, *, is_timeless):
        self.random = Random(seed)  # noqa: S311
        self.is_timeless = is_timeless
        self.program = Program(seed, is_async=self.random.random() < 0.6)
        self.count = 0
        #: The variables of the loops around the line that is written, which names must contain.
        self.loops = []
        self.depth = 1

    def write(self):
        program, random = self.program, self.random
        self.block(random.randint(2, 4))
        self.call()
        program.stops = [random.randint(1, 4) for _ in range(random.choice((0, 0, 2, 5)))]
        if not self.is_timeless:
            if random.random() < 0.3:
                program.pause = tuple(sorted((self.draw_seconds(2), self.draw_seconds(4))))
            program.requeue_at = random.choice((None, self.draw_seconds(3)))
            program.delete_at = random.choice((None, self.draw_seconds(4)))
        return program

    def draw_seconds(self, factor=1):
        if self.is_timeless:
            return self.random.choice((0.5, 1, 2))
        return 30 * self.random.randint(1, 500 * factor)

    def emit_lines(self, *lines):
        self.program.lines += ["    " * self.depth + line for line in lines]

    def next_step_name(self):
        self.count += 1
        return f'f"s{self.count}{"".join(f" {{{each}}}" for each in self.loops)}"'

    def emit_nested(self, head, write):
        self.emit_lines(head)
        self.depth += 1
        write()
        self.depth -= 1

    def block(self, length=None):
        kinds = [self.call, self.call, self.failing_call, self.sleep, self.event, self.gather]
        if self.depth < 3:
            kinds += [self.loop, self.branch, self.finally_, self.chunks]
        if self.depth < 3 and self.program.is_async:
            kinds += [self.together, self.together, self.race, self.race]
        for _ in range(length or self.random.randint(1, 2)):
            self.random.choice(kinds)()

    def call(self):
        name = self.next_step_name()
        self.emit_lines(f"seen.append(await {self.remember(name)}, {name}, seen[-1:]))")

    def remember(self, name):
        """Return the start of a remembered call, up to its function."""
        if self.count % 3 == 0:
            return f"ctx.aremember_atomic({name}, write"
        return f"ctx.aremember({name}, aeffect"

    def failing_call(self):
        name = self.next_step_name()
        self.emit_lines("try:", f"    await {self.remember(name)}, {name}, 'decline')")
        self.emit_nested(
            "except Declined as error:", lambda: self.emit_lines("seen.append(error.args[0])")
        )
        self.call()

    def sleep(self, *, is_endless=False):
        seconds = NEVER if is_endless else self.draw_seconds()
        left = f"at({seconds * 2}) - now()"
        self.emit_lines(
            f"await ctx.asnooze({self.next_step_name()}, {self.random.choice((seconds, left))})"
        )

    def event(self, *, is_endless=False):
        name, timeout = self.next_step_name(), NEVER if is_endless else self.draw_seconds()
        times = 0 if is_endless else self.random.choice((0, 1, 1, 2))
        if self.is_timeless and times:
            times, timeout = 1, NEVER
        names = [f"s{self.count}"]
        for _loop in self.loops:
            names = [f"{each} {number}" for each in names for number in range(2)]
        self.program.events += [(self.draw_seconds(2), n, v) for n in names for v in range(times)]
        self.emit_lines("try:", f"    seen.append(await ctx.await_for({name}, timeout={timeout}))")
        self.emit_lines("except WaitTimeout:", "    seen.append('late')")

    def gather(self):
        parts = [
            (self.draw_seconds(), self.random.random() < 0.4)
            for _ in range(self.random.randint(1, 3))
        ]
        self.emit_lines(f"parts = await ctx.agather({self.next_step_name()}, calls({parts}))")
        self.emit_lines("seen.append([[str(part.state), part.output] for part in parts])")
        self.call()

    def loop(self):
        variable = f"n{self.depth}"
        self.loops.append(variable)
        self.emit_nested(f"for {variable} in range(2):", self.block)
        self.loops.pop()

    def branch(self):
        self.emit_nested("if len(str(seen[-1:])) % 2:", self.block)
        self.emit_nested("else:", self.block)

    def finally_(self):
        self.emit_nested("try:", self.block)
        self.emit_nested("finally:", self.call)

    def chunks(self):
        if self.depth > 1:
            return self.call()
        name = self.next_step_name()
        if self.program.is_async:
            return self.emit_lines(f"await in_thread(write_rows, ctx, {name})")
        self.emit_lines(f"for n, chunk in enumerate(ctx.chunks(rows(), 2, name={name})):")
        self.emit_lines("    with chunk as found:", f"        effect({name}, found)")
        if self.random.random() < 0.2:
            self.program.may_be_refused = True
            self.loops.append("n")
            self.depth += 1
            self.random.choice((self.gather, self.call))()
            self.depth -= 1
            self.loops.pop()
        return None

    def emit_branch_functions(self, first):
        """Write functions with a ``seen`` of their own, and return their calls."""
        calls = []
        for number in range(self.random.randint(2, 3)):
            self.count += 1
            calls.append(f"arm{self.count}([])")

            def body(number=number):
                first(number)
                self.block(1)
                self.emit_lines("return seen")

            self.emit_nested(f"async def arm{self.count}(seen):", body)
        return ", ".join(calls)

    def together(self):
        calls = self.emit_branch_functions(lambda _number: self.block(1))
        if self.random.random() < 0.5:
            self.emit_lines(f"seen.append(await asyncio.gather({calls}))")
            return
        self.emit_lines("async with asyncio.TaskGroup() as group:")
        self.emit_lines(f"    tasks = [group.create_task(each) for each in [{calls}]]")
        self.emit_lines("seen.append([task.result() for task in tasks])")

    def race(self):
        def first(number):
            wait = self.random.choice((self.sleep, self.event))
            wait(is_endless=self.is_timeless and number > 0)

        self.emit_lines(
            f"tasks = [asyncio.create_task(each) for each in [{self.emit_branch_functions(first)}]]"
        )
        self.emit_lines(
            "done, left = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)"
        )
        self.emit_lines("seen.append([[tasks.index(task), task.result()] for task in done])")
        self.emit_lines("for task in left:", "    task.cancel()")
        self.emit_lines("await asyncio.gather(*left, return_exceptions=True)")
