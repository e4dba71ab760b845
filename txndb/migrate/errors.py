"""The error with which a step of a migration ends."""


class MigrationError(Exception):
    """Its arguments are the lines to print: what happened, and what the user can do."""

    def __str__(self) -> str:
        return "\n".join(filter(None, self.args))


class StatementError(MigrationError):
    """One of the two databases reported an error."""

    def __init__(self, sqlstate: str, *lines: str) -> None:
        super().__init__(*lines)
        self.sqlstate = sqlstate
