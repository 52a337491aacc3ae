"""What the Java library repeats from other parts of the repository agrees with them. This needs no Java."""

import re

from google.protobuf import any_pb2
from google.protobuf.descriptor_pb2 import FieldDescriptorProto
from google.rpc import error_details_pb2, status_pb2

from tallymq.proto import admin_pb2, messaging_pb2
from tests.support.java import LIBRARY


def test_the_subset_has_the_fields_of_the_real_messages():
    files = [module.DESCRIPTOR for module in (admin_pb2, messaging_pb2, any_pb2, error_details_pb2, status_pb2)]
    real = {}
    for file in files:
        real |= {name: set(map(declaration, kind.fields)) for name, kind in file.message_types_by_name.items()}
        for name, kind in file.enum_types_by_name.items():
            real[name] = {f"{value.name} = {value.number}" for value in kind.values}
    text = (LIBRARY / "core/src/main/proto/subset.proto").read_text("utf-8")
    blocks = re.findall(r"^(?:message|enum) (\w+) {(.*?)}", text, re.MULTILINE | re.DOTALL)
    assert blocks
    for name, body in blocks:
        assert set(re.findall(r"(\S[^;]*);", body)) <= real[name], name


def declaration(field):
    named = field.message_type or field.enum_type
    kind = named.name if named else FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
    if field.message_type and field.message_type.GetOptions().map_entry:
        kind = "map<string, string>"
    elif field.is_repeated:
        kind = f"repeated {kind}"
    return f"{kind} {field.name} = {field.number}"
