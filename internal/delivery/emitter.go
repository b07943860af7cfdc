package delivery

// EmitterRef identifies an emitter by the creation indexes of its channel and of the emitter itself.
// Unlike names, creation indexes are never reused.
type EmitterRef struct {
	ChannelIndex, EmitterIndex uint64
}
