package cli

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"

	"github.com/spf13/cobra"

	"wayside/boltstore"
	"wayside/boltstore/fsck"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/cmd/wayside/internal/tty"
	"wayside/cmd/wayside/internal/units"
	"wayside/edge"
)

func (a *App) storeCommand() *cobra.Command {
	backup := a.storeBackupCommand()
	a.addAuthFlags(backup)
	return group("store", "Look at, check, mend, compact and back up a data directory",
		a.storeStatCommand(), a.storeCheckCommand(), a.storeRepairCommand(), a.storeCompactCommand(), backup)
}

// inspect reads a stopped directory.
func inspectStore(path, running string) (host.DataDir, *fsck.Inspection, error) {
	d, err := host.UnusedDataDir(path, running)
	if err != nil {
		return d, nil, err
	}
	i, err := fsck.Inspect(path)
	if err != nil {
		return d, nil, d.StoreError("cannot read the data directory", err)
	}
	return d, i, nil
}

// storeReport is what store stat says as JSON.
type storeReport struct {
	Path         string             `json:"path"`
	Format       int64              `json:"format"`
	Topics       int                `json:"topics"`
	Entries      int64              `json:"entries"`
	LiveBytes    int64              `json:"liveBytes"`
	FileBytes    int64              `json:"fileBytes"`
	JournalBytes int64              `json:"journalBytes"`
	Volumes      int                `json:"volumes"`
	Remarks      []string           `json:"remarks"`
	Largest      []storeTopicReport `json:"largest"`
	Left         int                `json:"left"` // topics that are not in the list
}

type storeTopicReport struct {
	Name          string `json:"name"`
	Entries       int64  `json:"entries"`
	Bytes         int64  `json:"bytes"`
	LiveBytes     int64  `json:"liveBytes"`
	Subscriptions int    `json:"subscriptions"`

	Pending []storePendingReport `json:"pending,omitempty"`
}

// storePendingReport is the pending set of a subscription, as it was last saved.
type storePendingReport struct {
	Subscription   string `json:"subscription"`
	Entries        int64  `json:"entries"` // delivered but unacknowledged
	Ranges         int    `json:"ranges"`
	PartialBatches int    `json:"partialBatches"`
	Redelivered    int    `json:"redelivered"`
}

func (a *App) storeStatCommand() *cobra.Command {
	var asJSON bool
	var n int
	c := &cobra.Command{
		Use:   "stat DIR",
		Short: "Show what the data directory of a stopped broker holds",
		Long:  "Changes nothing. A running broker is asked with wayside status.",
		Args:  exactlyOne("DIR"),
	}
	c.Flags().BoolVar(&asJSON, "json", false, "print everything as JSON")
	c.Flags().IntVarP(&n, "topics", "n", 20, "topics named, those that take most first")
	c.RunE = func(c *cobra.Command, args []string) error {
		if n < 0 {
			return exit.New(exit.Usage, "wrong usage", fmt.Sprint("-n ", n), "not below 0")
		}
		d, i, err := inspectStore(args[0], ", or ask it with wayside status")
		if err != nil {
			return err
		}
		r := newStoreReport(d.Path, i.Summary(), n)
		if err := i.Close(); err != nil {
			return d.StoreError("cannot read the data directory", err)
		}
		if asJSON {
			e := json.NewEncoder(a.Stdout)
			e.SetEscapeHTML(false)
			return e.Encode(r)
		}
		r.print(printer{a.Stdout})
		return nil
	}
	return c
}

func newStoreReport(path string, s fsck.Summary, n int) *storeReport {
	r := &storeReport{
		Path: path, Format: s.Format, Topics: len(s.Topics), Entries: s.Entries, LiveBytes: s.LiveBytes,
		FileBytes: s.FileBytes, JournalBytes: s.JournalBytes, Volumes: s.Volumes, Remarks: []string{}, Largest: []storeTopicReport{},
	}
	for _, f := range s.Findings {
		r.Remarks = append(r.Remarks, f.String())
	}
	pending := map[edge.TopicName][]storePendingReport{}
	for _, p := range s.Pending {
		pending[p.Topic] = append(pending[p.Topic], storePendingReport{p.Subscription, p.Entries, p.Ranges, p.PartialBatches, p.Redelivered})
	}
	slices.SortStableFunc(s.Topics, func(a, b edge.TopicSummary) int { return cmp.Compare(b.Bytes, a.Bytes) })
	for _, t := range s.Topics[:min(n, len(s.Topics))] {
		r.Largest = append(r.Largest, storeTopicReport{t.Name.String(), t.Entries, t.Bytes, t.BacklogBytes, t.Subscriptions, pending[t.Name]})
	}
	r.Left = len(s.Topics) - len(r.Largest)
	return r
}

func (r *storeReport) print(w printer) {
	w.line("data", "%s, format %d", r.Path, r.Format)
	w.line("topics", "%s, %s", units.Count(r.Topics, "topic"), units.Count(r.Entries, "entry"))
	for _, t := range r.Largest {
		w.line("", "%10s  %s, %s, %s not acknowledged, %s", units.HumanBytes(t.Bytes), t.Name, units.Count(t.Entries, "entry"), units.HumanBytes(t.LiveBytes), units.Count(t.Subscriptions, "subscription"))
		for _, p := range t.Pending {
			w.line("", "%10s    %s: %s pending in %s, %d partly acknowledged, %d redelivered", "", p.Subscription, units.Count(p.Entries, "entry"), units.Count(p.Ranges, "range"), p.PartialBatches, p.Redelivered)
		}
	}
	if r.Left > 0 {
		w.line("", "and %s more", units.Count(r.Left, "topic"))
	}
	w.line("disk", "%s not acknowledged, files take %s, of these the journal %s, %s", units.HumanBytes(r.LiveBytes), units.HumanBytes(r.FileBytes), units.HumanBytes(r.JournalBytes), units.Count(r.Volumes, "volume"))
	for _, remark := range r.Remarks {
		w.line("", "%s", remark)
	}
}

func (a *App) storeCheckCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "check DIR",
		Short: "Verify everything in the data directory of a stopped broker",
		Long: "Changes nothing. Reads every page, entry, cursor and frame, and prints a line for each finding: what is damaged, " +
			"which topic, ledger and entries, and what to do. Exit status 0: sound, 1: damaged, 4: in use.",
		Args: exactlyOne("DIR"),
		RunE: func(c *cobra.Command, args []string) error {
			d, i, err := inspectStore(args[0], "")
			if err != nil {
				return err
			}
			sum, err := i.Check(func(f fsck.Finding) { fmt.Fprintln(a.Stdout, tty.Escape(f.String())) })
			if err = errors.Join(err, i.Close()); err != nil {
				return d.StoreError("cannot check the data directory", err)
			}
			read := fmt.Sprintf("%s, %s read", units.Count(sum.Topics, "topic"), units.Count(sum.Entries, "entry"))
			if sum.Problems > 0 {
				return exit.New(exit.Failure, "data directory is damaged", d.Path, fmt.Sprintf("%s, %s", units.Count(sum.Problems, "finding"), read))
			}
			fmt.Fprintf(a.Stdout, "%s: sound, %s\n", d.Path, read)
			return nil
		},
	}
}

func (a *App) storeRepairCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "repair DIR",
		Short: "Do with a damaged data directory what a start would do",
		Long: "Sets aside under a dated name what cannot be served, keeps what can be read of it, and replays the journal. Nothing is " +
			"deleted. Says what was set aside and what is lost. A sound directory is left as it is. Exit status 0: what is left is whole.",
		Args: exactlyOne("DIR"),
		RunE: func(c *cobra.Command, args []string) error {
			d, err := host.UnusedDataDir(args[0], "")
			if err != nil {
				return err
			}
			bar := tty.StartProgress(a.Stderr, "repair")
			out, err := boltstore.Repair(d.Path, slog.New(slog.DiscardHandler), bar.Set)
			bar.Stop()
			for _, r := range out.Notes {
				fmt.Fprintln(a.Stdout, tty.Escape(r))
			}
			if err != nil {
				return d.StoreError("cannot repair the data directory", err)
			}
			return printRepairResult(a.Stdout, d.Path, &out)
		},
	}
}

// printRepairResult says what is left. What is lost and cannot be mended is no reason to fail.
func printRepairResult(w io.Writer, path string, out *boltstore.RepairReport) error {
	broken := 0
	for _, f := range out.Remaining {
		fmt.Fprintln(w, "lost:", f)
		if f.Repairable {
			broken++
		}
	}
	if broken > 0 {
		return exit.New(exit.Failure, "data directory is still damaged", path, units.Count(broken, "finding")+" as told; restore it from a backup")
	}
	what := "is whole"
	if len(out.Remaining) > 0 {
		what = "can be served without what is lost"
	} else if len(out.Notes) == 0 {
		what = "had nothing to repair"
	}
	fmt.Fprintf(w, "%s: %s, %s, %s\n", path, what, units.Count(out.Check.Topics, "topic"), units.Count(out.Check.Entries, "entry"))
	return nil
}

func (a *App) storeCompactCommand() *cobra.Command {
	var keep bool
	c := &cobra.Command{
		Use:   "compact DIR",
		Short: "Give back all space in the data directory of a stopped broker",
		Long: "Rewrites the files in which little is still needed, in the small steps of a running broker: it may be stopped at any " +
			"moment, by a power cut too. What all subscriptions of a topic have acknowledged goes, even where a reader may want it, " +
			"unless a retention policy keeps it; --keep-acked leaves all of it. Topics without a subscription stay as they are. Needs as much free space as the " +
			"largest file holds of what is needed.",
		Args: exactlyOne("DIR"),
	}
	c.Flags().BoolVar(&keep, "keep-acked", false, "keep what is acknowledged and not yet trimmed")
	c.RunE = func(c *cobra.Command, args []string) error {
		d, err := host.UnusedDataDir(args[0], "")
		if err != nil {
			return err
		}
		ctx, cancel := a.signalContext(c.Context())
		defer cancel()
		bar := tty.StartProgress(a.Stderr, "compact")
		r, err := boltstore.Defragment(ctx, d.Path, keep, slog.New(slog.DiscardHandler), bar.Set)
		bar.Stop()
		if err != nil {
			return d.StoreError("cannot compact the data directory", err)
		}
		fmt.Fprintf(a.Stdout, "%s: files took %s and take %s, %s not acknowledged\n", d.Path, units.HumanBytes(r.Before), units.HumanBytes(r.After), units.HumanBytes(r.Live))
		return nil
	}
	return c
}
