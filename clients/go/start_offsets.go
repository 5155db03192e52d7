package altair

import (
	"context"
	"errors"
	"net/http"
	"net/url"
)

type topicPartition struct {
	Topic     string
	Partition int32
}

// commitStartOffsets commits the From position for the group's partitions that have no committed offset.
//
// The broker resolves From each time it assigns such a partition. With "latest", a reconnect, rebalance or restart
// before the partition's first commit would therefore skip the messages that were written in the meantime.
//
// Only a group without members accepts these commits. Members that are already active have made them, unless they
// consume other topics or use another client.
func (s *subscription) commitStartOffsets(ctx context.Context) error {
	path := "/groups/" + url.PathEscape(s.Group) + "/offsets"
	// This linearizable read also makes the broker catch up with topics that were just created.
	if _, err := s.listCommitted(ctx, path); err != nil {
		return err
	}
	topics, err := s.listTopics(ctx)
	if err != nil {
		return err
	}
	starts := map[topicPartition]int64{}
	for _, topic := range topics {
		var plan struct {
			Offsets []struct {
				topicPartition
				To int64
			}
		}
		request := &call{method: http.MethodPost, path: path + "/reset", result: &plan, isIdempotent: true}
		request.isComplete = func() bool { return plan.Offsets != nil }
		err := s.client.sendJSON(ctx, request, object{"to": s.From, "topic": topic, "dry_run": true})
		// A topic that only the pattern matched may have been deleted. The WebSocket reports other missing topics.
		if err != nil && !errors.Is(err, ErrUnknownTopic) {
			return err
		}
		for _, planned := range plan.Offsets {
			starts[planned.topicPartition] = planned.To
		}
	}
	// Read the offsets again right before the commit, so that an existing one is not overwritten.
	committed, err := s.listCommitted(ctx, path)
	if err != nil {
		return err
	}
	for _, partition := range committed {
		delete(starts, partition)
	}
	var offsets []object
	for partition, offset := range starts {
		offsets = append(offsets, object{"topic": partition.Topic, "partition": partition.Partition, "offset": offset})
	}
	if len(offsets) > 0 {
		// After a failure, the caller starts over, because a member may have committed offsets in the meantime.
		var result struct{ Refused []struct{ Error *Error } }
		request := &call{method: http.MethodPost, path: path, result: &result, isSingleAttempt: true}
		request.isComplete = func() bool { return result.Refused != nil }
		switch err := s.client.sendJSON(ctx, request, object{"offsets": offsets}); {
		case errors.Is(err, errGroupNotEmpty):
			return nil
		case err != nil:
			return err
		case len(result.Refused) > 0 && result.Refused[0].Error != nil:
			return result.Refused[0].Error
		}
	}
	// A partition that still has no offset was created after this call, so all of its messages are new.
	s.query.Set("from", "earliest")
	return nil
}

func (s *subscription) listCommitted(ctx context.Context, path string) ([]topicPartition, error) {
	var committed struct{ Offsets []topicPartition }
	err := s.client.getJSON(ctx, path, &committed, func() bool { return committed.Offsets != nil })
	if err != nil && !errors.Is(err, ErrUnknownGroup) {
		return nil, err
	}
	return committed.Offsets, nil
}

// listTopics returns the subscribed topics, with the pattern replaced by the topics that match it.
func (s *subscription) listTopics(ctx context.Context) ([]string, error) {
	topics := append([]string(nil), s.query["topic"]...)
	if !s.query.Has("pattern") {
		return topics, nil
	}
	for query := (url.Values{"name": s.query["pattern"]}); ; {
		var page struct {
			Topics []struct{ Name string }
			Next   string
		}
		if err := s.client.getJSON(ctx, "/topics?"+query.Encode(), &page, func() bool { return page.Topics != nil }); err != nil {
			return nil, err
		}
		for _, topic := range page.Topics {
			topics = append(topics, topic.Name)
		}
		if page.Next == "" {
			return topics, nil
		}
		query.Set("after", page.Next)
	}
}
