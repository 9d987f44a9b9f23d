// Package cmdtest provides helpers for the tests of the wayside command's packages.
package cmdtest
