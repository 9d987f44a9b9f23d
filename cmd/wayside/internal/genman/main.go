// Genman writes the manual pages of wayside, one per command, to an existing directory:
//
//	go run ./cmd/wayside/internal/genman DIR
//
// It is a separate program so that the Markdown converter is not linked into wayside. The pages
// take their date from SOURCE_DATE_EPOCH if it is set.
package main

import (
	"log"
	"os"

	"github.com/spf13/cobra/doc"

	"wayside/cmd/wayside/internal/cli"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: genman DIR")
	}

	if err := generate(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func generate(dir string) error {
	root := cli.Commands()
	root.InitDefaultCompletionCmd()
	root.DisableAutoGenTag = true
	return doc.GenManTree(root, &doc.GenManHeader{Section: "1", Source: "Wayside", Manual: "Wayside Manual"}, dir)
}
