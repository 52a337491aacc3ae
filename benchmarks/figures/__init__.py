"""`make figures`: everything that docs/performance.md states, measured in one sitting.

`parts` has the commands of the benchmarks, `__main__` runs them and keeps their results in one file, and `tables`
makes the page's tables of those results.
"""
