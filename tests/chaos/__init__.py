"""A black-box test of the program under faults; see "The chaos test" in docs/developing.md."""
