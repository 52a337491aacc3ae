//go:build !linux

package tables

// fileInstance returns "": on this system an SQLite file is known by its path and its inode alone.
func fileInstance(string) string { return "" }
