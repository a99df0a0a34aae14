"""The test runner reports what happened: a test that hangs, crashes or does not run is never `ok`."""

import contextlib
import fcntl
import io
import os
import pathlib
import subprocess
import sys
import tempfile
import textwrap
import types
import unittest
from collections.abc import Iterable
from unittest import mock

from harness import ports
from harness.workplace import Failure
from runner import python_tests, rust_tests, scheduler
from runner.jobs import Job, Result, Test
from runner.report import Report, print_total
from runner.slow_tests import slow_among

PYTHON_SAMPLES = """
import atexit, os, threading, unittest

class Samples(unittest.TestCase):
    def test_passes(self): pass
    def test_fails(self): self.fail("the message")
    def test_fails_in_a_subtest(self):
        with self.subTest(): self.fail()
    def test_fails_in_its_cleanup(self): self.addCleanup(self.fail)
    def test_fails_in_a_thread(self):
        thread = threading.Thread(target=self.fail)
        thread.start()
        thread.join()
    async def test_is_never_awaited(self): pass
    def test_is_skipped(self): self.skipTest("the reason")
    def test_exits_with_success(self): os._exit(0)
    def test_leaves_a_process_that_fails(self): atexit.register(os._exit, 1)

class Shared(unittest.TestCase):
    shares_servers = True
    def test_1(self): pass
    def test_2(self): os._exit(1)
    def test_3(self): pass
"""
RUST_SAMPLES = """
#[test] fn passes() {}
#[test] fn fails() { panic!("the message") }
#[test] fn exits_with_success() { std::process::exit(0) }
#[test] #[ignore = "slow"] fn ignored() {}
#[test] #[ignore] fn ignored_without_a_reason() {}
#[test] #[ignore = "a child process of another test"] fn child() { panic!() }
#[test] #[ignore = "needs SAMPLE_SET"] fn has_its_peer() {}
#[test] #[ignore = "needs SAMPLE_SET, SAMPLE_UNSET"] fn lacks_a_peer() {}
#[test] #[ignore = "needs misspelt"] fn names_no_peer() {}
"""


class Runner(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name)

    def results(self, entries: Iterable[Job | Result]) -> dict[str, Result]:
        entries = list(entries)
        results = [entry for entry in entries if isinstance(entry, Result)]
        # The folders of failed tests are kept, so they go where this test cleans up.
        with mock.patch.object(tempfile, "tempdir", str(self.folder)):
            scheduler.run([entry for entry in entries if isinstance(entry, Job)], results.append, fixed_slots=2)
        return {result.test.name.rpartition(":")[2]: result for result in results}

    def outcomes(self, entries: Iterable[Job | Result]) -> dict[str, str]:
        return {name: result.outcome for name, result in self.results(entries).items()}

    def python_jobs(self, case: str) -> list[Job]:
        (self.folder / "samples.py").write_text(PYTHON_SAMPLES)
        module = types.ModuleType("samples")
        exec(PYTHON_SAMPLES, vars(module))
        jobs = list(python_tests.jobs_of(getattr(module, case), "samples", [""]))
        for job in jobs:
            job.variables["PYTHONPATH"] = str(self.folder)
        return jobs

    def script(self, name: str, text: str, **options: float) -> Job:
        return Job([Test("samples", name)], [sys.executable, "-c", textwrap.dedent(text)], self.folder, **options)

    def test_a_python_test_is_ok_only_if_it_ran_to_its_end(self) -> None:
        results = self.results(self.python_jobs("Samples"))
        others = {name: result.outcome for name, result in results.items() if result.outcome != "FAIL"}
        self.assertEqual((others, len(results)), ({"Samples.passes": "ok", "Samples.is_skipped": "absent"}, 9))
        self.assertEqual(results["Samples.is_skipped"].detail, "the reason")
        self.assertIn("the message", results["Samples.fails"].detail)

    def test_tests_after_a_crash_in_the_same_process_fail(self) -> None:
        jobs = self.python_jobs("Shared")
        self.assertEqual(len(jobs), 1)
        self.assertEqual(self.outcomes(jobs), {"Shared.1": "ok", "Shared.2": "FAIL", "Shared.3": "FAIL"})

    def test_every_rust_test_is_in_exactly_one_tier(self) -> None:
        source, program = self.folder / "samples.rs", str(self.folder / "samples")
        source.write_text(RUST_SAMPLES)
        subprocess.run(["rustc", "--test", source, "-o", program], check=True)
        self.assertEqual(self.outcomes(rust_tests.tests_of(program, self.folder, interop=False)), {
            "passes": "ok", "fails": "FAIL", "exits_with_success": "FAIL", "ignored": "FAIL", "ignored_without_a_reason": "FAIL",
        })
        with mock.patch.dict(os.environ, SAMPLE_SET="1"):
            interop = self.outcomes(rust_tests.tests_of(program, self.folder, interop=True))
        self.assertEqual(interop, {"has_its_peer": "ok", "lacks_a_peer": "absent", "names_no_peer": "FAIL"})
        unknown = rust_tests.job_of(Test("samples", "unknown"), program, self.folder, "unknown")
        self.assertEqual(self.outcomes([unknown]), {"unknown": "FAIL"})

    def test_a_test_that_hangs_is_killed_at_its_time_limit(self) -> None:
        result = self.results([self.script("hangs", "import signal; signal.pause()", limit_seconds=0.1)])["hangs"]
        self.assertEqual(result.outcome, "FAIL")
        self.assertIn("time limit of 0.1 s", result.detail)

    def test_a_process_that_a_test_leaves_behind_is_killed(self) -> None:
        leaves = """
            import fcntl, os, signal
            lock = open("lock", "w")
            fcntl.flock(lock, fcntl.LOCK_EX)
            if os.fork() == 0:
                signal.pause()
        """
        self.assertEqual(self.outcomes([self.script("leaves", leaves)]), {"leaves": "ok"})
        with open(self.folder / "lock") as lock:
            # Blocks for as long as the child runs.
            fcntl.flock(lock, fcntl.LOCK_EX)

    def test_jobs_run_side_by_side(self) -> None:
        # Opening one end of a pipe waits for the other.
        os.mkfifo(self.folder / "pipe")
        jobs = [self.script(mode, f"open('pipe', '{mode}')") for mode in "rw"]
        self.assertEqual(self.outcomes(jobs), {"r": "ok", "w": "ok"})

    def test_every_python_module_with_tests_is_in_a_tier(self) -> None:
        tests = python_tests.TESTS
        found = {*tests.glob(python_tests.TEST_MODULES), *tests.glob(python_tests.INTEROP_MODULES)}
        # `make release-check` runs these.
        found.update(tests.glob("shipped/*.py"))
        others = {path.name for path in tests.rglob("*.py") if path not in found and "    def test_" in path.read_text()}
        # Its tests are a mixin for two peers.
        self.assertEqual(others, {"living_volume.py"})

    def test_a_tier_without_results_fails_the_total(self) -> None:
        def total(*failed_steps: str) -> tuple[bool, str]:
            with contextlib.redirect_stdout(io.StringIO()) as printed:
                return print_total(self.folder, ["test", "interop"], failed_steps), printed.getvalue().splitlines()[-1]

        def save(tier: str) -> None:
            report = Report(tier)
            report.results = [Result(Test("a", "b"), "ok"), Result(Test("a", "c"), "absent")]
            report.save_outcomes(self.folder)

        save("test")
        self.assertEqual(total(), (False, "total: 1 passed, 1 failed, 1 absent"))
        save("interop")
        self.assertEqual(total(), (True, "total: 2 passed, 0 failed, 2 absent"))
        self.assertEqual(total("lint", "interop"), (False, "total: 2 passed, 2 failed, 2 absent"))

    def test_the_list_of_slow_tests_selects_by_prefix_and_refuses_a_stale_entry(self) -> None:
        tests = [Test("a", "load::large"), Test("a", "upload::small"), Test("b", "load::large")]
        self.assertEqual(slow_among(tests, ("a load::",)), {tests[0]})
        with self.assertRaisesRegex(Failure, "a renamed::"):
            slow_among(tests, ("a load::", "a renamed::"))

    def test_the_total_names_the_failed_tests(self) -> None:
        report = Report("interop")
        report.results = [Result(Test("a", "b"), "ok"), Result(Test("a", "c"), "FAIL")]
        report.save_outcomes(self.folder)
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            self.assertFalse(print_total(self.folder, ["interop"]))
        self.assertEqual(printed.getvalue().splitlines()[:2], ["failed: interop a c", "interop: 1 passed, 1 failed, 0 absent"])

    def test_an_absence_is_expected_only_for_an_optional_input_that_is_not_supplied(self) -> None:
        reasons = {
            "optional": "TIKV_SERVER does not name a tikv-server",
            "optional_peer": "tidb is absent: TIKV_SERVER does not name a tikv-server, so it is not built",
            "refused": "pd is absent: the download was refused",
            "supplied": "PITR_CRDS does not name a folder",
            "unknown": "",
        }
        for fail_absent, label in (False, "absent, but expected in CI"), (True, "failed"):
            with mock.patch.dict(os.environ, TIKV_SERVER="", PITR_CRDS="/mistyped"):
                report = Report("interop", fail_absent=fail_absent)
                for name, reason in reasons.items():
                    report.add(Result(Test("a", name), "absent", detail=reason))
                report.save_outcomes(self.folder)
            with contextlib.redirect_stdout(io.StringIO()) as printed:
                self.assertEqual(print_total(self.folder, ["interop"]), not fail_absent)
            self.assertEqual(printed.getvalue().splitlines()[:-2], [f"{label}: interop a {name}" for name in ("refused", "supplied", "unknown")])


class Ports(unittest.TestCase):
    def test_another_process_cannot_reserve_a_port_that_was_given_out(self) -> None:
        port = ports.free_port()
        first = port - port % ports.BLOCK_PORTS
        script = f"from harness import ports; ports.FIRST_PORT, ports.END_PORT = {first}, {first + 1}; print(list(ports.reserved_ports()))"
        self.assertEqual(subprocess.check_output([sys.executable, "-c", script], cwd=python_tests.TESTS), b"[]\n")

    def test_no_port_is_given_out_twice(self) -> None:
        count = 3 * ports.BLOCK_PORTS
        self.assertEqual(len({ports.free_port() for _ in range(count)}), count)
