"""What clients and operators do, through the service's own operations. Importing a module adds its actions.

A new command needs an action that leads to it and names it in `@action`.
"""

from tests.simulator.swarm.actions import access, consuming, groups, mirrors, mqtt, nodes, producing, topics
from tests.simulator.swarm.actions.client import ACTIONS, ALWAYS

MODULES = (access, consuming, groups, mirrors, mqtt, nodes, producing, topics)
FEATURES = sorted({action.feature for action in ACTIONS.values()} - {ALWAYS})
