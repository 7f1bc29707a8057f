"""Protobuf classes, built as protoc's generated code builds them, so that no test needs protoc."""

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

_Field = descriptor_pb2.FieldDescriptorProto
_TYPES = {str: _Field.TYPE_STRING, int: _Field.TYPE_INT64, bytes: _Field.TYPE_BYTES}


def protobuf_class(full_name, syntax="proto3", /, **fields):
    """Return the class, as in `protobuf_class("shop.Order", order_id=str, cents=int)`."""
    package, _, name = full_name.rpartition(".")
    file = descriptor_pb2.FileDescriptorProto(
        name=f"{full_name}.proto", package=package, syntax=syntax
    )
    described = file.message_type.add(name=name)
    for number, (field, kind) in enumerate(fields.items(), 1):
        described.field.add(
            name=field, number=number, type=_TYPES[kind], label=_Field.LABEL_OPTIONAL
        )
    added = descriptor_pool.Default().AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(added.message_types_by_name[name])
