"""Takes a backup: `capture` fixes one instant on all nodes, `copying` stores it, and `creating` repeats both."""
