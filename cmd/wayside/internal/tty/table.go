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

// Line writes one line of a report: a label, which is empty on a continuation line, and escaped text. It wraps the
// text if w is a Summary.
func Line(w io.Writer, label, format string, args ...any) {
	line := []rune(fmt.Sprintf("%-*s%s", len(Indent), label, Escape(fmt.Sprintf(format, args...))))
	const hanging = Indent + "  "
	for IsSummary(w) && len(line) > summaryWidth {
		end := summaryWidth
		for end > len(hanging) && line[end] != ' ' {
			end--
		}

		if end == len(hanging) { // One word fills the line.
			end = summaryWidth
		}

		fmt.Fprintln(w, strings.TrimRight(string(line[:end]), " "))
		line = []rune(hanging + strings.TrimLeft(string(line[end:]), " "))
	}

	fmt.Fprintln(w, string(line))
}

// summaryWidth is the number of columns of a Summary.
const summaryWidth = 80

// Summary is the writer of a report that should fit one screen. The code that prints the report omits details and
// shortens lists; see Details and Shown.
type Summary struct{ io.Writer }

// IsSummary reports whether w is a Summary.
func IsSummary(w io.Writer) bool {
	_, ok := w.(Summary)
	return ok
}

// Details returns the writer for the lines that a Summary omits.
func Details(w io.Writer) io.Writer {
	if IsSummary(w) {
		return io.Discard
	}

	return w
}

// DetailsUnless is like Details, but keeps the lines if they are notable.
func DetailsUnless(notable bool, w io.Writer) io.Writer {
	if notable {
		return w
	}

	return Details(w)
}

// Shown returns the first limit items if w is a Summary, and otherwise all.
func Shown[T any](w io.Writer, items []T, limit int) []T {
	if IsSummary(w) {
		return items[:min(len(items), limit)]
	}

	return items
}
