"""How fast consumers drain a key-ordered backlog whose keys are even or skewed. `consumers` starts and feeds them."""
