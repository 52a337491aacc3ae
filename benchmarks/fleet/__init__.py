"""What many client processes cost a cluster, also while a node or the clients restart."""
