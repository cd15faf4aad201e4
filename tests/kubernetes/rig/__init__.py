"""A Kubernetes cluster in namespaces without a route out. Nothing here depends on the chart."""

import sys
from pathlib import Path

# The vm suite provides commands, waiting and the agent that runs in pods.
sys.path.append(str(Path(__file__).resolve().parents[2]))
