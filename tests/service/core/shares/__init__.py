"""Tests of service/core/shares and service/core/clients."""
