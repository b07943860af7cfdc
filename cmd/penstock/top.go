package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"penstock/internal/humanize"
)

const (
	// topFindings is small, so that most of the screen is left for the emitters.
	topFindings = 5
	topEmitters = 100

	// enterScreen switches to the terminal's alternate screen, hides the cursor and turns off line wrapping. leaveScreen
	// undoes that.
	enterScreen = "\033[?1049h\033[?25l\033[?7l"
	leaveScreen = "\033[?7h\033[?25h\033[?1049l"
)

func (a *app) topCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "top",
		Short: "Watch findings, rates and emitters live",
		Args:  args(cobra.NoArgs),
		Long: `Show the findings, the rates and the emitters, and refresh them every two seconds. Emitters in trouble come first,
and then the busiest. Press Ctrl-C to stop. In a pipe, the command prints one overview after the other.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.newSurvey()
			if err != nil {
				return err
			}
			defer s.close()

			t := &top{app: a, survey: s, live: isTerminal(a.stdout) && a.output != "json"}
			defer t.leave()
			return a.watch(cmd.Context(), t.refresh)
		},
	}
}

// top is one run of "penstock top".
type top struct {
	*app
	survey *survey
	live   bool // whether the output is a terminal that is redrawn
	last   overview
	at     time.Time // when last was received; zero before the first response
}

// refresh fetches and shows a new overview. While no node responds, the last one stays on the screen with its age.
func (t *top) refresh(ctx context.Context) error {
	o, err := t.survey.collect(ctx, topEmitters)
	switch {
	case ctx.Err() != nil:
		return nil
	case err != nil && t.at.IsZero():
		return err
	case err != nil && !t.live:
		t.notef("penstock: %v", err)
		return nil
	case err == nil:
		if t.live && t.at.IsZero() {
			fmt.Fprint(unescaped(t.stdout), enterScreen)
		}
		t.last, t.at = o, time.Now()
	}

	if !t.live {
		return t.printPage(o, o.summarize)
	}

	p := t.newPage()
	if err != nil {
		p.line(red, fmt.Sprintf("No node is responding, so this is %s old: %v", humanize.Duration(time.Since(t.at)), err))
	}
	t.last.summarize(p)

	// Leave room for the empty line that watch prints after each round, so that the screen does not scroll.
	_, rows := terminalSize(t.stdout)
	return draw(unescaped(t.stdout), p, rows-2)
}

// draw writes the first rows of a page over the screen. It does not clear it first, because that flickers.
func draw(w io.Writer, p *page, rows int) error {
	frame := []byte("\033[H")
	for line := range bytes.Lines(p.text.Bytes()) {
		if rows <= 0 {
			break
		}
		rows--
		frame = append(append(frame, "\033[K"...), line...)
	}

	_, err := w.Write(append(frame, "\033[J"...))
	return err
}

func (t *top) leave() {
	if t.live && !t.at.IsZero() {
		fmt.Fprint(unescaped(t.stdout), leaveScreen)
	}
}

func (o overview) summarize(p *page) {
	o.headline(p)

	if t := o.Totals; t.Channels > 0 {
		rates := fmt.Sprintf("Each second: %s accepted, %s delivered, %s failed.",
			humanize.Rate(t.Recent.Accepted), humanize.Rate(t.Recent.Delivered), humanize.Rate(t.Recent.Failed))
		if t.Recent.Unknown {
			rates = "The rates are unknown."
		}
		p.paragraph("", fmt.Sprintf("%s Now: %s pending, %s parked, %s dead, %s poison.", rates,
			humanize.Number(t.Pending), humanize.Number(t.Parked), humanize.Number(t.Dead), humanize.Number(t.Poison)))
	}

	if len(o.Findings) > 0 {
		p.endLine()
		shown := o.Findings[:min(len(o.Findings), topFindings)]
		for _, f := range shown {
			p.title(f)
		}
		p.paragraph("", "For "+humanize.Count(len(o.Findings)+o.MoreFindings, "finding")+" in full, run: penstock status")
	}

	if len(o.Emitters) > 0 {
		p.endLine()
		if len(o.Emitters) < o.Totals.Emitters {
			p.paragraph("", fmt.Sprintf("The first %d of %s. For all, run: penstock emitter list", len(o.Emitters), humanize.Count(o.Totals.Emitters, "emitter")))
		}
		p.emitters(o.Emitters, o.At)
	}
}
