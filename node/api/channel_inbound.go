package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"penstock/fsm"
	"penstock/internal/spec"
)

// checkInboundSecrets refuses new or changed inbound secrets if no node can use any of them. Every webhook would get 503, and
// some senders never retry.
func (a channelAPI) checkInboundSecrets(ctx context.Context, have fsm.ChannelInfo, want *spec.Channel) *problem {
	old, in := have.Spec.Inbound, want.Inbound
	if in == nil || want.Accepts(spec.WarningMissingSecrets) {
		return nil
	}

	unchanged := old != nil && old.Scheme == in.Scheme && slices.Equal(old.Secrets, in.Secrets)
	if unchanged || !a.diagnosis.NoNodeCanVerify(ctx, in) {
		return nil
	}

	return specConflict(fmt.Sprintf("inbound.secrets: no node can use %s, so every webhook would be rejected (%s); "+
		"provide the secret first, or set accept_warnings: [%s]",
		strings.Join(in.Secrets, " or "), a.whyUnusable(ctx, want, in.Secrets[0]), spec.WarningMissingSecrets))
}

// whyUnusable says what is wrong with a secret on this node.
func (a channelAPI) whyUnusable(ctx context.Context, c *spec.Channel, ref string) string {
	ctx, cancel := context.WithTimeout(ctx, secretCheckTimeout)
	defer cancel()

	text, err := a.secrets.Read(ctx, ref)
	if err == nil {
		err = checkSigningKey(c, ref, text)
	}
	return fmt.Sprintf("on node %s: %v", a.nodeID, err)
}
