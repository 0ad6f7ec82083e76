"""Messages through `logging`. A failure that lasts is logged once, and so is its end."""

import logging

#: Logger of the package. Without a handler of the program, Python prints its warnings to standard error.
LOGGER = logging.getLogger("hms_spine")


class TroubleLog:
    """State of an activity that is repeated."""

    def __init__(self, activity: str) -> None:
        """Starts without a failure. `activity` completes "can't", such as "register 'photo'"."""
        self._activity = activity
        self._failure: type[Exception] | None = None

    def failed(self, error: Exception) -> None:
        """Records a failure. Only its type counts as a change, because its text differs from attempt to attempt."""
        if type(error) is not self._failure:
            self._failure = type(error)
            LOGGER.warning("can't %s: %s: %s", self._activity, type(error).__name__, error)

    def succeeded(self) -> None:
        """Records a success."""
        if self._failure is not None:
            self._failure = None
            LOGGER.info("can %s again", self._activity)
