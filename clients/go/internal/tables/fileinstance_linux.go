package tables

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"syscall"
)

const (
	instanceAttribute = "user.tallymq.instance"
	instanceBytes     = 16
	// xattrCreate is XATTR_CREATE, which keeps an attribute that exists.
	xattrCreate = 1
)

// fileInstance returns what an SQLite file does not share with another of the same path and inode, or "". It survives
// a reboot, a rename and a new mount. It never opens the file, because closing it would release SQLite's locks.
func fileInstance(path string) string {
	id := randomID(path)
	volume := volumeID(path)
	if id == "" && volume == 0 {
		return ""
	}
	return fmt.Sprintf("%s %d", id, volume)
}

// randomID returns the id in an extended attribute, which a copy of the contents lacks. The first caller sets it.
func randomID(path string) string {
	id := make([]byte, instanceBytes)
	size, err := syscall.Getxattr(path, instanceAttribute, id)
	if err != nil {
		_, _ = rand.Read(id) // It never fails.
		// Another process may be first, so only the second read counts.
		_ = syscall.Setxattr(path, instanceAttribute, id, xattrCreate)
		if size, err = syscall.Getxattr(path, instanceAttribute, id); err != nil {
			return ""
		}
	}
	return hex.EncodeToString(id[:size])
}

// volumeID returns 32 bits of the file system's id, or 0. They tell a copy that has kept the attribute, as cp -a does.
func volumeID(path string) uint32 {
	var system syscall.Statfs_t
	var file syscall.Stat_t
	if syscall.Statfs(path, &system) != nil || syscall.Stat(path, &file) != nil {
		return 0
	}
	volume := uint32(system.Fsid.X__val[0])
	// XFS reports the number of its device, which changes when the volume is attached again.
	if uint64(volume) == uint64(file.Dev) {
		return 0
	}
	return volume
}
