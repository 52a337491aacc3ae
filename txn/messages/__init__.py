"""The producer side: frames, publishes, transactions, delayed messages and the queues they reach."""
