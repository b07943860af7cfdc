package plugin

import "sync"

// gauges is global because a process serves one source or emitter.
var gauges sync.Map

// SetGauge sets a measurement, such as slot_lag_bytes, which the node exports as penstock_plugin_gauge. A plugin may
// have 16 names. It is safe for concurrent use.
func SetGauge(name string, value float64) { gauges.Store(name, value) }

// Gauges returns the latest value of each gauge.
func Gauges() map[string]float64 {
	out := map[string]float64{}
	for name, value := range gauges.Range {
		out[name.(string)] = value.(float64)
	}
	return out
}
