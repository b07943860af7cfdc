package export

import (
	"cmp"
	"fmt"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
)

const (
	protocolHTTP = "http/protobuf"
	protocolGRPC = "grpc"

	// maxNumber bounds the sizes and the delay of the queue, so that a typo cannot exhaust the node's memory.
	maxNumber = 1_000_000
)

var protocols = []string{protocolHTTP, "http/json", protocolGRPC}

// settings are the variables that the library does not read, or whose mistakes it would replace by a default.
type settings struct {
	protocol  string
	sampler   sdk.Sampler
	queueSize int
}

func variable(name string) string { return strings.TrimSpace(os.Getenv(name)) }

// keyword returns a variable whose case does not matter.
func keyword(name string) string { return strings.ToLower(variable(name)) }

// number returns the value of a variable, or 0 if it is not a number.
func number(name string) int {
	n, _ := strconv.Atoi(variable(name))
	return n
}

// otlp returns the name of the exporter's variable that counts. The one for traces overrides the general one.
func otlp(suffix string) string {
	if name := "OTEL_EXPORTER_OTLP_TRACES_" + suffix; variable(name) != "" {
		return name
	}
	return "OTEL_EXPORTER_OTLP_" + suffix
}

// wanted reports whether the variables ask for an export. Unlike in the standard, nothing is sent to localhost if none is
// set.
func wanted() bool {
	exporter := keyword("OTEL_TRACES_EXPORTER")
	if keyword("OTEL_SDK_DISABLED") == "true" || exporter == "none" {
		return false
	}
	return exporter != "" || variable(otlp("ENDPOINT")) != ""
}

func readSettings() (s settings, err error) {
	if exporter := keyword("OTEL_TRACES_EXPORTER"); exporter != "" && exporter != "otlp" {
		return s, mistake("OTEL_TRACES_EXPORTER", "otlp or none")
	}

	s.protocol = cmp.Or(keyword(otlp("PROTOCOL")), protocolHTTP)
	if !slices.Contains(protocols, s.protocol) {
		return s, mistake(otlp("PROTOCOL"), "one of "+strings.Join(protocols, ", "))
	}

	if endpoint := variable(otlp("ENDPOINT")); endpoint != "" {
		if u, err := url.Parse(endpoint); err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Host == "" {
			// Don't quote the value, because it may contain a password.
			return s, fmt.Errorf("%s: want a URL with http or https", otlp("ENDPOINT"))
		}
	}

	// The library would panic at a negative size, and spin without a delay.
	for _, name := range []string{"OTEL_BSP_MAX_QUEUE_SIZE", "OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "OTEL_BSP_SCHEDULE_DELAY"} {
		if n := number(name); variable(name) != "" && (n < 1 || n > maxNumber) {
			return s, mistake(name, fmt.Sprint("a number from 1 to ", maxNumber))
		}
	}

	s.queueSize = cmp.Or(number("OTEL_BSP_MAX_QUEUE_SIZE"), sdk.DefaultMaxQueueSize)
	s.sampler, err = readSampler()
	return s, err
}

func mistake(name, want string) error {
	return fmt.Errorf("%s is %.64q: want %s", name, variable(name), want)
}

// readSampler exists because the library does not hand out the sampler that it reads, and FollowLinks must wrap it.
func readSampler() (sampler sdk.Sampler, err error) {
	name, parentBased := strings.CutPrefix(cmp.Or(keyword("OTEL_TRACES_SAMPLER"), "parentbased_always_on"), "parentbased_")
	switch name {
	case "always_on":
		sampler = sdk.AlwaysSample()
	case "always_off":
		sampler = sdk.NeverSample()
	case "traceidratio":
		ratio, err := strconv.ParseFloat(cmp.Or(variable("OTEL_TRACES_SAMPLER_ARG"), "1"), 64)
		if err != nil || !(ratio >= 0 && ratio <= 1) {
			return nil, mistake("OTEL_TRACES_SAMPLER_ARG", "a number from 0 to 1")
		}
		sampler = sdk.TraceIDRatioBased(ratio)
	default:
		return nil, mistake("OTEL_TRACES_SAMPLER", "always_on, always_off or traceidratio, with or without parentbased_ in front")
	}

	if parentBased {
		sampler = sdk.ParentBased(sampler)
	}
	return sampler, nil
}

// FollowLinks lets s judge a span without a parent as if its first link were the parent. Otherwise a sampled event would
// lose its attempt whenever it travels in a batch.
func FollowLinks(s sdk.Sampler) sdk.Sampler { return linkFollower{s} }

type linkFollower struct{ sdk.Sampler }

func (f linkFollower) ShouldSample(p sdk.SamplingParameters) sdk.SamplingResult {
	if len(p.Links) > 0 && !trace.SpanContextFromContext(p.ParentContext).IsValid() {
		first := p.Links[0].SpanContext
		p.ParentContext = trace.ContextWithRemoteSpanContext(p.ParentContext, first)
		p.TraceID = first.TraceID()
	}
	return f.Sampler.ShouldSample(p)
}
