"""Disk upkeep: segment compaction, scrubbing and free space."""
