// Package integration tests the Go library against real nodes and databases. It is a module of its own, so that users
// of the library do not depend on its drivers.
//
// tests/clients/go/test_library.py starts the servers, names them in environment variables, and runs these tests.
package integration
