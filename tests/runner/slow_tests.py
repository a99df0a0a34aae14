"""The tests that `make test` leaves to `make test-slow`. CI runs both.

The life-cycle test and the simulation stay in `make test`, because they check the most per second."""

from collections.abc import Collection

from harness.workplace import Failure
from runner.jobs import Test

# Each is the beginning of `GROUP NAME`.
SLOW = (
    # Large data, or sustained load.
    "sidecar memory::",
    "sidecar rounds::faults::",
    "sidecar rounds::kill::",
    "sidecar rounds::lag::",
    "sidecar rounds::outage::",
    "sidecar one_command::in_thirty_days",
    "observer memory::rows_of_many_times_the_budget",
    "core/archive meta_index::tests::opening_a_log_of_many_small_flushes",
    "core/archive meta_index::tests::recent::",
    "test_long_term_states Space.",
    "test_change_proof ",
    "test_daily_checks ",
    "test_index_builds ",
    "test_recovery_point RecoveryPoint.an_idle_cluster",
    "test_rewind BusyRewinds.",
    "test_shared_jobs ",
    "test_snapshot_schedule ",
    # Every fault, at every step or for every command.
    "sidecar agreement::",
    "sidecar faults::",
    "sidecar interrupted_upkeep::",
    "sidecar over_http::a_task_with_credentials",
    "tests/lifecycle second_copies::the_source_can_be_truncated_after_any_object",
    "core/archive meta_index::tests::an_index_that_is_damaged",
    "core/storage cloud_suite::the_suite_finds_every_mistake",
    # Several clusters or daemons at a time.
    "sidecar beside::",
    "sidecar encryption::",
    "sidecar histories::",
    "sidecar restore_identity::",
    "sidecar second_copies::",
    "sidecar shared_snapshots::",
    "sidecar spread_restores::",
    "sidecar standby::",
    "sidecar stores::",
    "test_stand_in_buckets ",
    # A daemon runs until its real timeouts expire.
    "sidecar foreign_restores::",
    "sidecar missed_events::",
    "sidecar phantoms::",
    "sidecar recovery::",
    "sidecar servers::",
    "sidecar summaries::serve_summarizes",
    "sidecar troubles::",
    "sidecar verifications::a_lock_is_neither",
    # The examples in the documentation.
    "test_manual Guides.",
    "workspace doctests",
)


def slow_among(tests: Collection[Test], prefixes: tuple[str, ...] = SLOW) -> set[Test]:
    """Fails if an entry matches nothing, so that a renamed test does not return to `make test` unnoticed."""
    for prefix in prefixes:
        if not any(str(test).startswith(prefix) for test in tests):
            raise Failure(f'no test begins with "{prefix}"; correct the list in tests/runner/slow_tests.py')
    return {test for test in tests if str(test).startswith(prefixes)}
