package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintf(os.Stderr, "slowdisk: %v\n", err)
		os.Exit(1)
	}
}

func run() error {
	d := &disk{}
	flag.Float64Var(&d.model.writeRate, "write", 10, "write rate in MB/s")
	flag.Float64Var(&d.model.readRate, "read", 40, "read rate in MB/s")
	flag.DurationVar(&d.model.seek, "seek", 1600*time.Microsecond, "additional time for a non-sequential write")
	flag.DurationVar(&d.model.flush, "flush", 5*time.Millisecond, "time for a flush")
	flag.Parse()
	if flag.NArg() != 2 || d.model.writeRate <= 0 || d.model.readRate <= 0 {
		return errors.New("usage: slowdisk [flags] IMAGE MOUNTPOINT, with positive rates")
	}

	var err error
	if d.image, err = os.OpenFile(flag.Arg(0), os.O_RDWR, 0); err != nil {
		return err
	}

	defer d.image.Close()

	root := &fs.Inode{}
	options := &fs.Options{OnAdd: func(ctx context.Context) {
		for name, file := range map[string]fs.InodeEmbedder{"disk": d, "timing": &control{disk: d}} {
			root.AddChild(name, root.NewPersistentInode(ctx, file, fs.StableAttr{}), false)
		}
	}}
	// A small MaxWrite would split the loop device's requests.
	options.MountOptions = fuse.MountOptions{
		Name:          "slowdisk",
		DirectMount:   true,
		DisableSplice: true,
		MaxWrite:      1 << 20,
	}
	server, err := fs.Mount(flag.Arg(1), root, options)
	if err != nil {
		return fmt.Errorf("mount %s: %w", flag.Arg(1), err)
	}

	server.Wait()

	return nil
}
