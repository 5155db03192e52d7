"""Code that the Python test suites share. Run a suite with `cluster-test/python`."""
