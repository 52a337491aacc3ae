"""The data model: commands, their outcomes, stored state and its keys, and the draft that buffers changes."""
