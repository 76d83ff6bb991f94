"""Writes the field names of Kubernetes objects, for `raftkv get --decode`: needs Go, and is run by hand.

    python protos/kubernetes_names.py v0.37.3

The names come from the .proto files of the Kubernetes API (Apache License 2.0, The Kubernetes Authors). This
script writes them as a compressed FileDescriptorSet, without their comments and options.
"""

import json
import subprocess
import sys
import tempfile
from glob import glob
from pathlib import Path

import zstandard
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from grpc_tools import protoc

TARGET = Path(__file__).parent.parent / "raftkv" / "display" / "kube" / "kubernetes.binpb.zst"
MODULES = ("api", "apimachinery", "apiextensions-apiserver", "kube-aggregator")


def main(version: str) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        root = Path(scratch)
        (root / "k8s.io").mkdir()
        for name in MODULES:
            command = ["go", "mod", "download", "-json", f"k8s.io/{name}@{version}"]
            found = json.loads(subprocess.run(command, check=True, capture_output=True, cwd=scratch).stdout)
            (root / "k8s.io" / name).symlink_to(found["Dir"])
        files = sorted(glob("k8s.io/*/**/generated.proto", root_dir=root, recursive=True))
        output = root / "all.binpb"
        if protoc.main(["protoc", f"-I{root}", "--include_imports", f"--descriptor_set_out={output}", *files]) != 0:
            raise SystemExit("protoc failed: see its message above")
        descriptors = FileDescriptorSet.FromString(output.read_bytes())
    for file in descriptors.file:
        file.ClearField("options")
        for message in file.message_type:
            for field in message.field:
                field.ClearField("json_name")
    TARGET.write_bytes(zstandard.ZstdCompressor(level=19).compress(descriptors.SerializeToString()))


if __name__ == "__main__":
    main(sys.argv[1])
