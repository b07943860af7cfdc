package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"penstock/internal/words"
)

const (
	// topFindings leaves most of the screen to the emitters.
	topFindings = 5
	topEmitters = 100

	// top draws on the terminal's second screen, without a cursor, and lets the terminal cut long lines.
	enterScreen = "\033[?1049h\033[?25l\033[?7l"
	leaveScreen = "\033[?7h\033[?25h\033[?1049l"
)

func (a *app) topCommand() *cobra.Command {
	return &cobra.Command{
		Use: "top", Short: "Watch findings, rates and emitters live", Args: args(cobra.NoArgs),
		Long: `Show the findings, the rates and the emitters, and renew them every two seconds. Emitters in trouble come first,
and then the busiest. Press Ctrl-C to stop. In a pipe, the command prints one overview after the other.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.newSurvey()
			if err != nil {
				return err
			}
			defer s.close()
			t := &top{app: a, survey: s, live: isTerminal(a.stdout) && a.output != "json"}
			defer t.leave()
			return watch(cmd.Context(), a, t.renew)
		},
	}
}

// top is one run of "penstock top".
type top struct {
	*app
	survey *survey
	live   bool // it redraws a terminal
	last   overview
	at     time.Time // of last; zero before the first response
}

// renew keeps the last response on the screen while no node responds, and says how old it is.
func (t *top) renew(ctx context.Context) error {
	o, err := t.survey.take(ctx, topEmitters)
	switch {
	case ctx.Err() != nil:
		return nil
	case err != nil && t.at.IsZero():
		return err
	case err != nil && !t.live:
		t.talk("penstock: %v", err)
		return nil
	case err == nil:
		if t.live && t.at.IsZero() {
			fmt.Fprint(unescaped(t.stdout), enterScreen)
		}
		t.last, t.at = o, time.Now()
	}
	if !t.live {
		return t.present(o, o.summarize)
	}
	p := t.newPage()
	if err != nil {
		p.line(red, fmt.Sprintf("No node responds, so this is %s old: %v", words.Duration(time.Since(t.at)), err))
	}
	t.last.summarize(p)
	_, rows := sizeOf(t.stdout)
	return draw(unescaped(t.stdout), p, rows-2) // watch ends each round with an empty line, which must not scroll
}

// draw writes the first rows of a page over the screen. It does not clear it first, because that flickers.
func draw(w io.Writer, p *page, rows int) error {
	frame := []byte("\033[H")
	for line := range bytes.Lines(p.text.Bytes()) {
		if rows--; rows < 0 {
			break
		}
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
		p.say("", fmt.Sprintf("Each second: %s accepted, %s delivered, %s failed. Now: %s pending, %s parked, %s dead, %s poison.",
			words.Rate(t.Recent.Accepted), words.Rate(t.Recent.Delivered), words.Rate(t.Recent.Failed),
			words.Number(t.Pending), words.Number(t.Parked), words.Number(t.Dead), words.Number(t.Poison)))
	}
	if len(o.Findings) > 0 {
		p.endLine()
		shown := o.Findings[:min(len(o.Findings), topFindings)]
		for _, f := range shown {
			p.title(f)
		}
		p.say("", "For "+words.Count(len(o.Findings)+o.MoreFindings, "finding")+" in full, run: penstock status")
	}
	if len(o.Emitters) > 0 {
		p.endLine()
		if len(o.Emitters) < o.Totals.Emitters {
			p.say("", fmt.Sprintf("The first %d of %s. For all, run: penstock emitter list", len(o.Emitters), words.Count(o.Totals.Emitters, "emitter")))
		}
		p.emitters(o.Emitters, o.At)
	}
}
