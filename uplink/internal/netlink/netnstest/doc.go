// Package netnstest runs parts of a test in a separate network namespace.
package netnstest
