"""Settings: their declarations, and loading them from a file, the environment and flags."""
