// Package netnstest runs parts of a test in a network namespace of their own.
package netnstest
