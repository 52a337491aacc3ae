"""MQTT, from packets to clusters. A number in a name is that of a statement or section of MQTT 5."""
