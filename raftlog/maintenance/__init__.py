"""Background disk maintenance.

`reclaiming` compacts old log segments, `scrubbing` looks for damaged bodies and `disk_space` decides what a nearly full
disk still accepts. The first two page through the store with `entry_locations`. `disk_speed` judges how long
syncs take.
"""
