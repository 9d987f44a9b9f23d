package main

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// console reads single key presses and rewrites one line, if the process is in the foreground of a terminal.
type console struct {
	keys  chan struct{} // a value for each press of the space bar or Enter; closed with the terminal
	saved *unix.Termios // nil without a terminal
}

func openConsole() *console {
	c := &console{keys: make(chan struct{})}
	saved, inErr := unix.IoctlGetTermios(unix.Stdin, unix.TCGETS)
	foreground, outErr := unix.IoctlGetUint32(unix.Stdout, unix.TIOCGPGRP)
	if inErr != nil || outErr != nil || int(foreground) != unix.Getpgrp() {
		return c
	}

	mode := *saved
	mode.Lflag &^= unix.ICANON | unix.ECHO
	mode.Cc[unix.VMIN] = 1
	mode.Cc[unix.VTIME] = 0
	mode.Cc[unix.VSUSP] = 0 // Ctrl-Z would leave the shell in this mode
	if unix.IoctlSetTermios(unix.Stdin, unix.TCSETS, &mode) != nil {
		return c
	}

	c.saved = saved
	fmt.Print("Press SPACE to cut the link to the cloud, and again to restore it. Ctrl-C stops.\n\n")
	go c.readKeys() // a read of the terminal cannot be interrupted, so this ends with the process

	return c
}

func (c *console) readKeys() {
	defer close(c.keys)

	for key := make([]byte, 1); ; {
		if _, err := os.Stdin.Read(key); err != nil {
			return
		}

		if key[0] == ' ' || key[0] == '\n' {
			c.keys <- struct{}{}
		}
	}
}

func (c *console) interactive() bool { return c.saved != nil }

// update replaces the current line. Wrapping is off meanwhile, so that a narrow terminal does not scroll.
func (c *console) update(line string) { fmt.Print("\r\x1b[?7l", line, "\x1b[K\x1b[?7h") }

func (c *console) close() {
	if c.interactive() {
		_ = unix.IoctlSetTermios(unix.Stdin, unix.TCSETS, c.saved) // the terminal may be closed
		fmt.Println()
	}
}
