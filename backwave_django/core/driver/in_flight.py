"""Store commands that were issued and not yet answered."""

from collections.abc import Sequence

from backwave_django.core.driver.commands import Claim, Command, StoreCommand


class InFlightCommands:
    """A pump's database commands that still await a result.

    ``reserved`` counts the slots that the claims among them may fill.
    """

    def __init__(self) -> None:
        self._commands: list[StoreCommand] = []
        self.reserved = 0

    def __bool__(self) -> bool:
        return bool(self._commands)

    def issue(self, commands: Sequence[StoreCommand]) -> tuple[StoreCommand, ...]:
        """Record that ``commands`` await a result from the database, and return them."""
        self._commands += commands
        self.reserved += sum(
            command.request.limit for command in commands if isinstance(command, Claim)
        )
        return tuple(commands)

    def has_pending(self, kind: type[StoreCommand]) -> bool:
        """Return whether a command of this kind still awaits the database's result."""
        return any(isinstance(command, kind) for command in self._commands)

    def pop_completed[C: StoreCommand](self, *kinds: type[C]) -> C:
        """Remove and return the oldest pending command of these kinds.

        Call this when its result has arrived.
        """
        for command in self._commands:
            if isinstance(command, kinds):
                self._remove(command)
                return command
        raise AssertionError(f"an answer to {kinds}, none of which is in flight")

    def pop_failed(self, command: Command) -> None:
        """Remove a pending database command that failed or was skipped."""
        assert command in self._commands, "a fault of a command that is not in flight"
        self._remove(command)

    def _remove(self, command: StoreCommand) -> None:
        self._commands.remove(command)
        if isinstance(command, Claim):
            self.reserved -= command.request.limit
