"""The level `network`: packets are dropped in silence, and the fault stays until its scenario ends."""
