"""The optional features, one package for each."""
