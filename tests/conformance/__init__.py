"""The conformance suite for clients in any language. docs/conformance.md has its protocol."""
