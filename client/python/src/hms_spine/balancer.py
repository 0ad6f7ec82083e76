"""Choice of the instance that gets the next call. Pure except for the random choice."""

import random
from collections.abc import Sequence
from itertools import accumulate

from .exceptions import CircuitOpen, Hidden, NotFound
from .instance import Instance, failed_threshold
from .message import Visibility


def of_version(
    name: str, instances: Sequence[Instance], version: str | None, visibility: Visibility = Visibility.ALL
) -> Sequence[Instance]:
    """Returns the instances that have this version, or all if it is `None`. Raises `NotFound` if there are none."""
    matching = [instance for instance in instances if version is None or instance.is_version(version)]
    if not matching:
        raise not_found(name, version, visibility)
    return matching


def not_found(name: str, version: str | None, visibility: Visibility) -> NotFound:
    """Creates the exception for a service without instances."""
    wanted = f"instance of {name!r}" if version is None else f"instance of {name!r} with version {version!r}"
    if visibility is Visibility.FILTERED:
        return Hidden(f"the token may see no {wanted}: it needs to read the service and the nodes on which it runs")
    if visibility is Visibility.UNKNOWN:
        return NotFound(f"no {wanted} is registered, or it is hidden from clients without a token")
    return NotFound(f"no {wanted} is registered")


def passing(name: str, instances: Sequence[Instance], none: type[CircuitOpen] = CircuitOpen) -> Sequence[Instance]:
    """Returns the instances that pass their checks. Raises `none` if there are none.

    `instances` must not be empty.
    """
    healthy = [instance for instance in instances if instance.passing]
    if not healthy:
        threshold = failed_threshold(instances)
        raise none(name, threshold, threshold)
    return healthy


def sharing(instances: Sequence[Instance]) -> Sequence[Instance]:
    """Returns the instances that may get calls, out of those that `passing` returned.

    An instance of weight 0 is registered and healthy, but gets no calls. If every weight is 0, all instances are
    returned, because none of them is preferred.
    """
    return [instance for instance in instances if instance.weight] or instances


class WeightedChoice:
    """Instances that `sharing` returned, ready for any number of draws."""

    def __init__(self, instances: Sequence[Instance]) -> None:
        """Adds their weights up, so that a draw is a binary search."""
        self._instances = instances
        self._sums = list(accumulate(instance.weight for instance in instances))

    def __len__(self) -> int:
        """Returns the number of instances."""
        return len(self._instances)

    def draw(self) -> Instance:
        """Chooses one at random, in proportion to their weights."""
        return random.choices(self._instances, cum_weights=self._sums if self._sums[-1] else None)[0]


def choose(instances: Sequence[Instance]) -> Instance:
    """Chooses one of the instances that `sharing` returned, at random and in proportion to their weights."""
    return WeightedChoice(instances).draw()
