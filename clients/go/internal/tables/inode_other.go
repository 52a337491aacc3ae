//go:build !unix

package tables

// inode returns 0: on this system an SQLite file is known by its path alone.
func inode(string) uint64 { return 0 }
