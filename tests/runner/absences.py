"""Which absent tests CI is expected to run: all, except those that need an input that CI does not supply."""

import os

from runner.jobs import Result

# The reason of an expected absence begins with one of these variables.
OPTIONAL_INPUTS = ("PITR_COSTS", "PITR_CRDS", "PITR_INSTALL", "PITR_RELEASED", "PITR_STORAGE_TEST_URLS", "TIKV_SERVER")


def is_unexpectedly_absent(result: Result) -> bool:
    if result.outcome != "absent":
        return False
    # scripts/interop puts `PEER is absent: ` before its reason.
    variable = result.detail.rpartition(" is absent: ")[2].partition(" ")[0]
    return variable not in OPTIONAL_INPUTS or bool(os.environ.get(variable, "").strip())
