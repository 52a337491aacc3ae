#!/usr/bin/env bash
# Runs in a chroot while the guest's disk is built.
set -euo pipefail
cd "$(dirname "$0")"

install -D -m 644 containerd.toml /etc/containerd/config.toml
install -D -m 644 pods.conflist /etc/cni/net.d/pods.conflist
mkdir -p /var/lib/volumes/{0,1,2}

# Each pod needs an image that only holds its namespaces, and the guest reaches no registry.
tar -cf layer.tar -C /usr/bin catatonit
digest=$(sha256sum layer.tar | cut -d ' ' -f 1)
cat >config.json <<END
{
  "architecture": "amd64",
  "os": "linux",
  "config": {"Entrypoint": ["/catatonit", "-P"]},
  "rootfs": {"type": "layers", "diff_ids": ["sha256:$digest"]}
}
END
echo '[{"Config": "config.json", "Layers": ["layer.tar"], "RepoTags": ["localhost/pause:latest"]}]' >manifest.json
tar -cf pause.tar --remove-files manifest.json config.json layer.tar
