package diagnose

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/client/apitype"
	"penstock/emit"
)

// watcher looks at the findings every 15 seconds, and records each change of the severity in status and in the metrics.
type watcher struct {
	incidents
	status, alerts []string
}

func (w *watcher) watch(d time.Duration, findings ...apitype.Finding) {
	const interval = 15 * time.Second
	for range d / interval {
		time.Sleep(interval)
		w.observe(findings)
		w.status = slices.Compact(append(w.status, severities(w.forStatus(findings))))
		w.alerts = slices.Compact(append(w.alerts, severities(w.forAlerts(findings))))
	}
}

func severities(findings []apitype.Finding) (text string) {
	for _, f := range findings {
		text += f.Severity
	}
	return text
}

func atBilling(k kind, severity string) apitype.Finding {
	return k.of(severity, apitype.Finding{Channel: "orders", Emitter: "billing"})
}

func TestHysteresisMakesOneAlertOfOneIncident(t *testing.T) {
	const none, warning, critical = "", apitype.Warning, apitype.Critical
	tests := map[string]struct {
		play           func(w *watcher)
		status, alerts []string
	}{
		"a fixed fault leaves status at once": {
			play: func(w *watcher) {
				w.watch(time.Minute, atBilling(emitterDown, critical))
				w.watch(4 * time.Minute)
			},
			status: []string{critical, none},
			alerts: []string{critical},
		},
		"a long incident ends without a warning after it": {
			play: func(w *watcher) {
				w.watch(time.Hour, atBilling(emitterDown, critical))
				w.watch(time.Hour, atBilling(emitterBehind, warning))
				w.watch(alertHold)
			},
			status: []string{critical, warning, none},
			alerts: []string{critical, none},
		},
		"a flapping finding stays in status from its second return": {
			play: func(w *watcher) {
				for range 9 {
					w.watch(15*time.Second, atBilling(emitterFailing, warning))
					w.watch(15*time.Second, atBilling(emitterBehind, critical))
					w.watch(30 * time.Second)
				}
				w.watch(alertHold)
			},
			status: []string{warning, critical, none, warning, critical, none, warning, critical, none},
			alerts: []string{warning, critical, none},
		},
		"a short warning is not held, because that would raise its alert": {
			play: func(w *watcher) {
				w.watch(4*time.Minute, atBilling(emitterFailing, warning))
				w.watch(15 * time.Second)
			},
			status: []string{warning, none},
			alerts: []string{warning, none},
		},
		"a warning that has raised its alert survives a gap": {
			play: func(w *watcher) {
				w.watch(6*time.Minute, atBilling(emitterFailing, warning))
				for range 2 {
					w.watch(4 * time.Minute)
					w.watch(time.Minute, atBilling(emitterFailing, warning))
				}
			},
			status: []string{warning, none, warning, none, warning},
			alerts: []string{warning},
		},
		"repeated attempts that turn into an outage and back are one incident": {
			play: func(w *watcher) {
				w.watch(10*time.Minute, atBilling(outcomesChanged, warning))
				w.watch(time.Minute, atBilling(emitterDown, critical))
				w.watch(10*time.Minute, atBilling(outcomesChanged, warning))
			},
			status: []string{warning, critical, warning},
			alerts: []string{warning, critical, warning},
		},
		"rejections that anyone can cause do not prolong a critical alert": {
			play: func(w *watcher) {
				w.watch(time.Minute, channelRejecting.of(critical, apitype.Finding{Channel: "orders"}))
				w.watch(alertHold, outcomesChanged.of(warning, apitype.Finding{Channel: "orders"}))
			},
			status: []string{critical, warning},
			alerts: []string{critical, warning},
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var w watcher
				test.play(&w)
				require.Equal(t, test.status, w.status, "status")
				require.Equal(t, test.alerts, w.alerts, "alerts")
			})
		})
	}
}

func TestHysteresisBoundsItsMemoryAndDropsNoFinding(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var findings []apitype.Finding
		for i := range maxIncidents + 1 {
			findings = append(findings, channelFull.of(apitype.Critical, apitype.Finding{Channel: fmt.Sprint(i)}))
		}

		var s incidents
		s.observe(findings)
		require.Len(t, s.byKey, maxIncidents)
		require.Len(t, s.forAlerts(findings), len(findings))

		time.Sleep(alertHold + time.Second)
		s.observe(nil)
		require.Empty(t, s.byKey)
	})
}

func TestAHeldFindingDoesNotRevealWhatAConsumerSaw(t *testing.T) {
	withThree(t, down, func(t *testing.T, c *three) {
		owned := &c.reports["n2"].Emitters[0]
		for range 3 {
			c.pass(25 * time.Second)
			owned.Status = down
			require.Contains(t, c.status(t, true).Findings[0].Cause, "4111")

			c.pass(25 * time.Second)
			owned.Status = emit.Status{}
			c.status(t, true)
		}

		status := c.status(t, false)
		require.Equal(t, "orders/crm has a recurring problem", status.Findings[0].Title)
		detail, _, err := c.service.Emitter(t.Context(), "orders", "crm", func(string) bool { return false })
		require.NoError(t, err)
		require.Equal(t, status.Findings[0], detail.Findings[0])

		text, err := json.Marshal(status)
		require.NoError(t, err)
		require.NotContains(t, string(text), "4111")
	})
}
