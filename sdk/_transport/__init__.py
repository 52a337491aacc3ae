"""Connections to the nodes, and the routing table of topics and leaders."""
