"""Python programs that release 0.7.0 shows in its manual and its examples. A release replaces them by its own.

They must keep working, so mypy checks them against today's package, and `test_examples.py` runs the examples.
"""
