package sqs

import (
	"cmp"
	"context"
)

// Tools such as Terraform ask STS for the account before they use SQS. So this port serves that one action of STS.
const callerIdentity = "GetCallerIdentity"

// The services for which a client can sign.
const (
	serviceSQS = "sqs"
	serviceSTS = "sts"
)

type identityResult struct {
	ARN     string `json:"Arn" xml:"Arn"`
	UserID  string `json:"UserId" xml:"UserId"`
	Account string
}

// describeCaller returns the caller's identity. As in STS, it requires no role, because it reveals only the name of the
// caller's own key.
func (c *call) describeCaller(context.Context) (any, error) {
	name := cmp.Or(c.Caller, "anonymous")
	return identityResult{ARN: "arn:aws:iam::" + account + ":user/" + name, UserID: name, Account: account}, nil
}

// Covers returns an error if the signature is for another service than the action's. A key that was derived for one
// service must not work for the other. The zero Signature covers every action.
func (s Signature) Covers(action string) error {
	want := serviceSQS
	if action == callerIdentity {
		want = serviceSTS
	}
	if s.service != "" && s.service != want {
		return badSignature.Errorf("the credential is scoped to the service %s, but %s needs %s", s.service, action, want)
	}
	return nil
}

// namespaceOf returns the XML namespace of the response to an action.
func namespaceOf(action string) string {
	if action == callerIdentity {
		return "https://sts.amazonaws.com/doc/2011-06-15/"
	}
	return "http://queue.amazonaws.com/doc/2012-11-05/"
}
