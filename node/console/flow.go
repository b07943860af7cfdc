package console

import (
	"fmt"
	"slices"
	"strings"

	"penstock/client/apitype"
	"penstock/internal/humanize"
)

// flow is the diagram of the channels, the log and the emitters. It is 1130 units wide, and its fixed coordinates are in
// the template.
type flow struct {
	Height, BoxY, BoxHeight int
	In, Out                 []ribbon
	Nodes                   []flowNode
	rows                    int
}

// ribbon connects a channel or an emitter to the box of nodes. Its width shows the rate of events.
type ribbon struct {
	Name, Note string
	Tone       string
	Path       string
	Y, Width   int // of its outer end; a Width of 0 is a dotted line
	rate       float64
	row        int
	lineLength int // in characters of its name
}

// Lines breaks the name into lines, because names that are shortened often look alike.
func (r ribbon) Lines() (lines []string) {
	rest := r.Name
	for len(rest) > r.lineLength {
		end := r.lineLength

		// Prefer the end of a word, unless that leaves most of the line empty.
		if i := strings.LastIndexAny(rest[:end], " -_."); i >= end/2 {
			end = i + 1
		}
		lines = append(lines, rest[:end])
		rest = rest[end:]
	}
	return append(lines, rest)
}

// LineY returns the baseline of a line of the name, or of the note after them. Together they are centred on the ribbon's end.
func (r ribbon) LineY(line int) int {
	const firstBaseline = -2 // of a name with one line
	return r.Y + firstBaseline + line*flowLine - (len(r.Lines())-1)*flowLine/2
}

// Top returns the upper edge of the ribbon's outer end, and Thick the height of that end.
func (r ribbon) Top() int   { return r.Y - r.Thick()/2 }
func (r ribbon) Thick() int { return max(r.Width, 6) }

type flowNode struct {
	apitype.Node
	Y int
}

const (
	flowRow    = 48 // for names of one line
	flowLine   = 15
	nodeRow    = 36
	widestFlow = 40
	flowMargin = 12 // at the bottom

	// Lines of this many characters fit beside the ribbons.
	channelLineLength = 22
	emitterLineLength = 32
)

func (v *visit) flow() flow {
	var f flow
	for _, channel := range v.flowChannels() {
		first := f.rows
		for _, e := range v.Status.Emitters {
			if e.Channel != channel {
				continue
			}
			f.Out = append(f.Out, ribbon{
				Name:       e.Channel + " / " + e.Name,
				Note:       v.emitterSummary(e),
				Tone:       v.EmitterBadge(e).Tone,
				rate:       e.Recent.Delivered,
				row:        f.rows,
				lineLength: emitterLineLength,
			})
			f.rows++
		}

		// A channel is level with its first emitter, and takes a row even if it has none.
		f.In = append(f.In, v.channelRibbon(channel, first))
		f.rows = max(f.rows, first+1)
	}

	rowHeight := flowRow
	for _, r := range slices.Concat(f.In, f.Out) {
		rowHeight = max(rowHeight, flowRow+flowLine*(len(r.Lines())-1))
	}

	f.BoxHeight = 44 + nodeRow*len(v.Status.Nodes)
	f.Height = max(f.BoxHeight+32, rowHeight*f.rows+20)
	f.BoxY = (f.Height - flowMargin - f.BoxHeight) / 2
	for i, n := range v.Status.Nodes {
		f.Nodes = append(f.Nodes, flowNode{n, f.BoxY + 36 + nodeRow*i})
	}

	perRate := min(f.scale(f.In), f.scale(f.Out))
	f.place(f.In, perRate, 196, 420)
	f.place(f.Out, perRate, 860, 660)
	return f
}

// flowChannels returns the channels of the emitters on the overview, so that both sides of the diagram belong together.
// Channels without emitters fill any rows that are left.
func (v *visit) flowChannels() []string {
	var names []string
	for _, e := range v.Status.Emitters {
		if !slices.Contains(names, e.Channel) {
			names = append(names, e.Channel)
		}
	}

	spareRows := overviewTop - len(v.Status.Emitters)
	for _, c := range v.Status.Channels {
		if spareRows > 0 && !slices.Contains(names, c.Name) {
			names = append(names, c.Name)
			spareRows--
		}
	}
	return names
}

// channelRibbon returns a channel's ribbon, which has no rate if the channel is too quiet to be in the status.
func (v *visit) channelRibbon(name string, row int) ribbon {
	r := ribbon{Name: name, Tone: "accent", row: row, lineLength: channelLineLength}
	for _, c := range v.Status.Channels {
		if c.Name == name {
			r.rate = c.Recent.Accepted
			r.Note = perSecond(c.Recent, r.rate) + " · " + inputOf(c)
		}
	}
	return r
}

// scale returns the largest width per unit of rate at which each ribbon fits its row and all of them together fit the box.
func (f flow) scale(side []ribbon) float64 {
	sum, highest := 1e-9, 1e-9
	for _, r := range side {
		sum += r.rate
		highest = max(highest, r.rate)
	}
	return min(widestFlow/highest, float64(max(1, f.BoxHeight-20-7*len(side)))/sum)
}

// place spreads the outer ends over the height, and stacks the inner ends at the box.
func (f flow) place(side []ribbon, perRate float64, outerX, innerX int) {
	const gap = 5
	stacked := 0
	for i := range side {
		if side[i].rate > 0 {
			side[i].Width = max(2, int(side[i].rate*perRate))
		}
		stacked += side[i].Width + gap
	}

	y := f.BoxY + (f.BoxHeight-stacked)/2
	middle := (outerX + innerX) / 2
	for i := range side {
		r := &side[i]
		r.Y = (f.Height - flowMargin) * (2*r.row + 1) / (2 * f.rows)
		r.Path = fmt.Sprintf("M%d %dC%d %[2]d %[3]d %d %d %[4]d", outerX, r.Y, middle, y+(r.Width+gap)/2, innerX)
		y += r.Width + gap
	}
}

// perSecond formats one of the recent rates.
func perSecond(recent apitype.Rates, rate float64) string {
	if recent.Unknown {
		return "rate unknown"
	}
	return humanize.Rate(rate) + "/s"
}

func inputOf(c apitype.ChannelRate) string {
	switch {
	case c.Sources > 0:
		return humanize.Count(c.Sources, "source")
	case c.Inbound:
		return "signed webhooks"
	}
	return "HTTP"
}

// emitterSummary summarizes an emitter's state in a few words.
func (v *visit) emitterSummary(e apitype.Emitter) string {
	rate := perSecond(e.Recent, e.Recent.Delivered)
	switch {
	case e.State == apitype.EmitterOK && e.Recent.P99Seconds > 0:
		return rate + " · p99 ≤ " + brief(e.Recent.P99Seconds)
	case e.State == apitype.EmitterOK:
		return rate
	case e.State == apitype.EmitterFailing && e.Recent.Failed > 0:
		return rate + " · " + humanize.Rate(e.Recent.Failed) + "/s failing"
	case e.Since.IsZero():
		return e.State + " · " + humanize.Number(e.Ledger.Pending) + " pending"
	}
	return e.State + " for " + humanize.Duration(v.Status.At.Sub(e.Since)) + " · " + humanize.Number(e.Ledger.Pending) + " pending"
}
