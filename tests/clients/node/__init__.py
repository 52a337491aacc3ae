"""The TypeScript package, against real nodes and databases."""
