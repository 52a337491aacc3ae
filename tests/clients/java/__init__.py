"""The tests of the Java library. The Maven project in programs/ uses the installed jars, as an application does."""
