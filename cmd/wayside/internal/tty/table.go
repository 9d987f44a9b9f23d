package tty

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
)

// Table writes rows in aligned columns, each line starting with indent. It escapes the cells.
func Table(w io.Writer, indent string, rows [][]string) {
	var aligned strings.Builder
	tw := tabwriter.NewWriter(&aligned, 0, 0, 2, ' ', 0)
	for _, row := range rows {
		for _, cell := range row {
			fmt.Fprint(tw, Escape(cell), "\t")
		}
		fmt.Fprintln(tw)
	}
	_ = tw.Flush() // writing to a strings.Builder cannot fail
	for line := range strings.Lines(aligned.String()) {
		fmt.Fprintln(w, indent+strings.TrimRight(line, " \n"))
	}
}

// Tables writes each table that has more rows than its header, after an empty line.
func Tables(w io.Writer, tables ...[][]string) {
	for _, rows := range tables {
		if len(rows) > 1 {
			fmt.Fprintln(w)
			Table(w, "", rows)
		}
	}
}

// Indent aligns a Table with the text of a Line.
const Indent = "         "

// Line writes one line of a report: a label, which is empty on a continuation line, and escaped text.
func Line(w io.Writer, label, format string, args ...any) {
	fmt.Fprintf(w, "%-*s%s\n", len(Indent), label, Escape(fmt.Sprintf(format, args...)))
}
