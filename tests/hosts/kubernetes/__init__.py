"""The Helm chart under a real kubelet. The folder `guest` has the files that the emulated machine gets."""
