"""The protocols that a node serves. A front only translates between its wire format and the core."""
