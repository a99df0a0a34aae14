"""Runs the tests of all languages side by side; `scripts/tests` is its command line."""
