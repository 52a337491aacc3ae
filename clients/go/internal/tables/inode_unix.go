//go:build unix

package tables

import "syscall"

// inode returns the number of a file's inode, or 0.
func inode(path string) uint64 {
	var status syscall.Stat_t
	if syscall.Stat(path, &status) != nil {
		return 0
	}
	return uint64(status.Ino)
}
