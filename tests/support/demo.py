"""The bank example that `make demo` runs."""

from tests.support.paths import ROOT

BANK = ROOT / "examples" / "bank"
PATIENCE_S = 300.0
