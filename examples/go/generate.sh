#!/bin/sh
# Generates the package tallymqv1 from the public proto files.
#
# It uses protoc, or the protoc in grpcio-tools if PYTHON names an interpreter that has that package. The two plug-ins
# are tools of go.mod, which pins their versions.
set -eu
cd "$(dirname "$0")"
options=module=example.com/tallymq
files=
for name in broker messaging admin; do
    options="$options,M$name.proto=example.com/tallymq/tallymqv1"
    files="$files $name.proto"
done
if [ -n "${PYTHON:-}" ]; then set -- "$PYTHON" -m grpc_tools.protoc; else set -- protoc; fi
"$@" -I../../proto \
    --plugin="protoc-gen-go=$(go tool -n protoc-gen-go)" --go_out="$options:." \
    --plugin="protoc-gen-go-grpc=$(go tool -n protoc-gen-go-grpc)" --go-grpc_out="$options:." $files
