"""Every database driver with every setting that changes transactions or rows."""
