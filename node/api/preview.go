package api

import (
	"errors"
	"fmt"
	"net/http"

	"penstock/client/apitype"
	"penstock/emit/factory"
	"penstock/event"
	"penstock/internal/accesslog"
	"penstock/internal/spec"
	"penstock/node/search"
)

// preview shows what emitters would send. Like a search, it runs a consumer's expressions on the channel's events.
func (a eventAPI) preview(r *http.Request, in body[apitype.PreviewRequest]) (apitype.Previews, *problem) {
	req, prob := in.decode()
	if prob != nil {
		return apitype.Previews{}, prob
	}
	q, err := previewQueryOf(req)
	if err != nil {
		return apitype.Previews{}, badRequest(err.Error())
	}

	ctx, cancel := a.requestContext(r)
	defer cancel()

	if prob := a.fresh(ctx, r); prob != nil {
		return apitype.Previews{}, prob
	}

	// A request that brings its own sample and emitters works even if the channel does not exist.
	ch, prob := a.localChannel(r.PathValue("channel"))
	selfContained := req.Sample != nil && len(req.Emitters) > 0
	if prob != nil && !selfContained {
		return apitype.Previews{}, prob
	}

	q.ChannelIndex = ch.Index
	if len(q.Emitters) == 0 {
		q.Emitters = transformingEmitters(&ch.Spec)
	}

	if req.Sample == nil {
		a.accessLog.Add(accesslog.Record{
			Kind:    accesslog.Search,
			Actor:   actorOf(r),
			Channel: ch.Name,
			Remote:  r.RemoteAddr,
			Detail:  "preview",
		})
	}

	out, err := a.searcher.Preview(ctx, q)
	if bad, ok := errors.AsType[*search.FilterError](err); ok {
		return apitype.Previews{}, badRequest(bad.Error())
	}
	if err != nil {
		return apitype.Previews{}, positionProblem(ch, q.Position, err)
	}
	return out, nil
}

func previewQueryOf(req apitype.PreviewRequest) (q search.PreviewQuery, err error) {
	switch {
	case req.Sample != nil && req.Position != nil:
		return q, errors.New("want position or sample, not both")
	case len(req.Emitters) > spec.MaxEmitters:
		return q, fmt.Errorf("emitters: %d, more than %d", len(req.Emitters), spec.MaxEmitters)
	case req.Position != nil:
		q.Position = event.Position(*req.Position)
	case req.Sample != nil:
		if err := checkSample(req.Sample); err != nil {
			return q, err
		}
		q.Event = new(factory.TestEvent("sample", req.Sample.Type, req.Sample.Data))
	}

	for i, e := range req.Emitters {
		switch {
		case !spec.ValidName(e.Name):
			return q, fmt.Errorf("emitters[%d].name: %.64q is not a valid name", i, e.Name)
		case len(e.HeaderFrom) > spec.MaxHeadersFrom:
			return q, fmt.Errorf("emitters[%d].header_from: %d, more than %d", i, len(e.HeaderFrom), spec.MaxHeadersFrom)
		}

		q.Emitters = append(q.Emitters, search.PreviewEmitter{
			Name:      e.Name,
			Selection: spec.Selection{Types: e.Types, Filter: e.Filter},
			Transform: spec.Transform{
				Data:        e.Transform,
				ContentType: e.ContentType,
				Path:        e.Path,
				Headers:     e.HeaderFrom,
				DeliverAt:   e.DeliverAt,
			},
		})
	}
	return q, nil
}

// checkSample rejects what no producer could send.
func checkSample(s *apitype.Sample) error {
	if len(s.Data) == 0 {
		return errors.New("sample.data: is missing; want a JSON value")
	}

	e := factory.TestEvent("sample", s.Type, s.Data)
	if _, err := event.ParseStructured(e.AppendStructured(nil)); err != nil {
		return fmt.Errorf("sample: %w", err)
	}
	return nil
}

func transformingEmitters(c *spec.Channel) (all []search.PreviewEmitter) {
	for _, e := range c.Emitters {
		if e.Transforms() {
			all = append(all, search.PreviewEmitter{
				Name:      e.Name,
				Selection: spec.Selection{Types: e.Types, Filter: e.Filter},
				Transform: e.Transformation(),
			})
		}
	}
	return all
}
