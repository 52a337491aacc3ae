"""Users of a node in this process, changed by commands on its metadata shard."""

import json
import time
from typing import ClassVar

import jwt
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tallymq.proto.access_keys import digest_of, generate_key
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.identity.authenticator import Caller
from tallymq.txn.model.access import AccessKey, AuthMode, Grant
from tallymq.txn.model.commands import AddKey, ChangeGrants, DeleteKey, SetAuthMode
from tests.support.service.running import Running

LOOPBACK = Caller("127.0.0.1")


class Users:
    def __init__(self, node: Running) -> None:
        self.node = node
        self.url = f"tally://{node.node.address}"

    async def grant_all(self, name: str) -> None:
        grants = tuple(Grant(kind="cluster", pattern="", permission=each) for each in ("administer", "decide"))
        await self._require(ChangeGrants(name=name, add=grants, remove=()))

    async def add_key(self, name: str) -> str:
        """Return a new key of a user who may do everything."""
        key_id, secret = generate_key()
        await self.grant_all(name)
        await self._require(AddKey(name, AccessKey(key_id, digest_of(secret))))
        return f"{key_id}:{secret}"

    async def delete_key(self, name: str, key: str) -> None:
        await self._require(DeleteKey(name, key.partition(":")[0]))

    async def enforce(self) -> None:
        key_id, secret = generate_key()
        await self._require(SetAuthMode(AuthMode.ENFORCING, "root", AccessKey(key_id, digest_of(secret))))

    async def authenticate(self, header: str, caller: Caller = LOOPBACK) -> Principal:
        return await self.node.node.parts.core.authenticator.authenticate(caller, [header])

    async def _require(self, command) -> None:
        cluster = self.node.node.parts.cluster
        await cluster.require(cluster.metadata, command)


class Issuer:
    """Signs JWTs with a key of its own."""

    SETTINGS: ClassVar = {"jwt_issuer": "https://issuer.test/", "jwt_audience": "tallymq"}

    def __init__(self, key_id: str = "first", key=None, algorithm: str = "ES256") -> None:
        self.key_id, self.key, self.algorithm = key_id, key or ec.generate_private_key(ec.SECP256R1()), algorithm

    @property
    def jwk(self) -> dict:
        public = jwt.get_algorithm_by_name(self.algorithm).to_jwk(self.key.public_key(), as_dict=True)
        return public | {"kid": self.key_id}

    @property
    def pem(self) -> str:
        return self.key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()

    def claims(self, **changed) -> dict:
        """A claim of None is left out."""
        usual = {"iss": self.SETTINGS["jwt_issuer"], "aud": "tallymq", "sub": "billing", "exp": int(time.time()) + 600}
        return {name: value for name, value in (usual | changed).items() if value is not None}

    def token(self, **changed) -> str:
        return jwt.encode(self.claims(**changed), jwt.Key.load(self.key, self.algorithm), headers={"kid": self.key_id})


def jwks(*issuers: Issuer) -> str:
    return json.dumps({"keys": [each.jwk for each in issuers]}, indent=2)
