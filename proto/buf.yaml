# The rules with which tests/proto/test_generating.py compares the public files with those of each release.
version: v2
breaking:
  use:
    - FILE
  # 0.4.0 gave the files their options for generated code. broker.proto keeps its Java names.
  ignore_only:
    FILE_SAME_CSHARP_NAMESPACE: [admin.proto, broker.proto, messaging.proto]
    FILE_SAME_GO_PACKAGE: [admin.proto, broker.proto, messaging.proto]
    FILE_SAME_JAVA_MULTIPLE_FILES: [admin.proto, messaging.proto]
    FILE_SAME_JAVA_OUTER_CLASSNAME: [admin.proto, messaging.proto]
    FILE_SAME_JAVA_PACKAGE: [admin.proto, messaging.proto]
