"""The protocol-neutral core. Fronts call it through `api.Core`; it imports no front and no gRPC.

Each package has one subject. Of the modules beside them, `api`, `broker`, `dispatch`, `joiner` and `messaging` connect
the packages. The packages build on the other modules, such as `cluster`, `host` and `errors`.
"""
