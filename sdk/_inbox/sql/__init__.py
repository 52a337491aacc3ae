"""The statements of the inbox, one module for each kind of row."""
