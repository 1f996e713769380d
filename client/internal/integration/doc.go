// Package integration has only tests. They run package client against real members.
//
// They stand apart because "go mod tidy" follows the tests of every package that a program imports. In the directory
// of client, they would make each such program resolve the server's libraries.
package integration
