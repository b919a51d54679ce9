"""The fixture and the summary that all tests share."""

from collections.abc import Iterator

import pytest

from kvtools.harness.cluster import Cluster


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    marker = request.node.get_closest_marker("namespaces")
    with Cluster(namespaces=marker.args[0] if marker else 0) as cluster:
        yield cluster


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Prints the line that scripts/ci/stages.sh counts."""
    passed, failed, errors = (len(terminalreporter.stats.get(outcome, [])) for outcome in ("passed", "failed", "error"))
    terminalreporter.write_line(f"checks: {passed} passed, {failed + errors} failed")
