"""The seed from which tests choose their samples and generate their programs."""

import os

SAMPLE_SEED = os.environ.get("SAMPLE_SEED", "0")
