"""The demo on a real PD."""

import tempfile
import unittest

from interop.launchers.programs import program
from test_demo import demo


class Demo(unittest.TestCase):
    def test_a_small_demo_on_a_real_pd_restores_an_equal_store(self):
        program("pd")
        with tempfile.TemporaryDirectory() as folder:
            done = demo("--dir", folder, "--files", "3", "--rounds", "1", "--real-pd")
            self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
            self.assertIn("real PD", done.stdout)
            self.assertEqual(done.stdout.splitlines()[-1], "equal: yes")
