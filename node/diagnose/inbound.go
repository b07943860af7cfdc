package diagnose

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"penstock/client/apitype"
	"penstock/cluster/peer"
	"penstock/internal/spec"
	"penstock/node/ingest"
)

// Webhooks is the part of ingest.Service that knows about inbound webhooks.
type Webhooks interface {
	UnusableSecrets(ctx context.Context, scheme string, refs []string) []string
	DroppedParameters(channelIndex uint64) []string
}

// secretsMethod asks a node which of some inbound secrets it cannot use. Only references travel, never values.
const secretsMethod peer.Method[secretsQuery, []string] = "inbound.secrets"

type secretsQuery struct {
	Scheme string   `json:"scheme"`
	Refs   []string `json:"refs"`
}

// secretsTimeout limits the time for reading secrets, so that a hanging file system cannot hold up a response.
const secretsTimeout = responseTimeout / 4

func (s *Service) secretsHere(ctx context.Context, q secretsQuery) ([]string, error) {
	if s.deps.Webhooks == nil {
		return nil, nil
	}

	ctx, cancel := context.WithTimeout(ctx, secretsTimeout)
	defer cancel()
	return s.deps.Webhooks.UnusableSecrets(ctx, q.Scheme, q.Refs), nil
}

// NoNodeCanVerify reports whether every node that responds can use none of the secrets.
func (s *Service) NoNodeCanVerify(ctx context.Context, in *spec.Inbound) bool {
	query := secretsQuery{Scheme: in.Scheme, Refs: in.Secrets}
	if here, _ := s.secretsHere(ctx, query); len(here) < len(in.Secrets) {
		return false
	}

	for _, unusable := range callAll(ctx, s, secretsMethod, query) {
		if len(unusable) < len(in.Secrets) {
			return false
		}
	}
	return true
}

// inboundReport is what one node knows about the webhooks of one channel.
type inboundReport struct {
	UnusableSecrets   []string `json:"unusable_secrets,omitempty"`
	DroppedParameters []string `json:"dropped_parameters,omitempty"`
}

// inboundHere returns the reports that are not empty, by the channel's creation index.
func (s *Service) inboundHere(ctx context.Context) map[uint64]inboundReport {
	if s.deps.Webhooks == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, secretsTimeout)
	defer cancel()

	all := map[uint64]inboundReport{}
	for _, c := range s.deps.Machine.Channels() {
		in := c.Spec.Inbound
		if in == nil {
			continue
		}

		r := inboundReport{
			UnusableSecrets:   s.deps.Webhooks.UnusableSecrets(ctx, in.Scheme, in.Secrets),
			DroppedParameters: s.deps.Webhooks.DroppedParameters(c.Index),
		}
		if len(r.UnusableSecrets)+len(r.DroppedParameters) > 0 {
			all[c.Index] = r
		}
	}
	return all
}

// secretFindings reports the channels with an inbound secret that some node cannot use. It doesn't wait for rejected webhooks,
// because some senders never retry.
func (v *view) secretFindings() (all []apitype.Finding) {
	for _, c := range v.deps.Machine.Channels() {
		if c.Spec.Inbound == nil {
			continue
		}

		var nodes, refs []string
		verifiesNothing := false
		for _, node := range slices.Sorted(maps.Keys(v.reports)) {
			// The report may be older than the spec.
			reported := v.reports[node].Inbound[c.Index].UnusableSecrets
			unusable := slices.DeleteFunc(slices.Clone(c.Spec.Inbound.Secrets), func(ref string) bool { return !slices.Contains(reported, ref) })
			if len(unusable) > 0 {
				nodes, refs = append(nodes, node), append(refs, unusable...)
				verifiesNothing = verifiesNothing || len(unusable) == len(c.Spec.Inbound.Secrets)
			}
		}
		if len(nodes) == 0 {
			continue
		}

		slices.Sort(refs)
		all = append(all, secretUnusable.of(severity(verifiesNothing), apitype.Finding{
			Title:       "Channel " + c.Name + " cannot use an inbound secret",
			Cause:       fmt.Sprintf("%s is unreadable or invalid on %s", strings.Join(slices.Compact(refs), " or "), strings.Join(nodes, " and ")),
			Consequence: "Webhooks that are signed with it get 503, and some senders never retry.",
			Remedy:      "Provide the secret on every node, or correct inbound.secrets. Then have the sender redeliver its webhooks.",
			Command:     "penstock channel show " + c.Name,
			Channel:     c.Name,
		}))
	}
	return all
}

// droppedParameters lists the channels that have recently dropped query parameters on any node.
func (v *view) droppedParameters() (all []apitype.DroppedParameters) {
	for _, c := range v.deps.Machine.Channels() {
		if c.Spec.Inbound == nil {
			continue
		}

		var names []string
		for _, r := range v.reports {
			names = append(names, r.Inbound[c.Index].DroppedParameters...)
		}
		slices.Sort(names)
		names = slices.DeleteFunc(slices.Compact(names), func(name string) bool { return slices.Contains(c.Spec.Inbound.Query, name) })

		if len(names) > 0 {
			all = append(all, apitype.DroppedParameters{Channel: c.Name, Names: names[:min(len(names), ingest.MaxDroppedParameters)]})
		}
	}
	return all
}
