package recipes

import (
	"context"
	"fmt"

	quorate "github.com/quorate/quorate/client/go"
)

type Review struct {
	Approved bool   `json:"approved"`
	Feedback string `json:"feedback"`
}

var Articles = quorate.DefineTask[string, string]("articles", quorate.TaskOptions{Keep: 7 * day, Message: Review{}})

// SendReview has the round as its id, so a second answer to one draft cannot approve the next one.
func SendReview(ctx context.Context, q *quorate.Client, name string, round int, answer Review) (bool, error) {
	article, err := Articles.On(q).Find(ctx, name)
	if err != nil {
		return false, err
	}
	return article.Send(ctx, answer, &quorate.SendOptions{ID: fmt.Sprint("round ", round)})
}

// WriteArticle revises a draft until a person approves it. It returns "" if nobody answers.
func (h Handlers) WriteArticle(ctx context.Context, job *quorate.Job[string]) (string, error) {
	feedback := ""
	for round := 1; ; round++ {
		draft, err := quorate.Step(ctx, job.Delivery, fmt.Sprint("draft ", round), func(ctx context.Context) (string, error) {
			return h.Write(ctx, job.Body, feedback)
		})
		if err != nil {
			return "", err
		}
		ask := func(key string) (any, error) { return nil, h.AskForReview(ctx, draft, round, key) }
		if _, err := once(ctx, job.Delivery, fmt.Sprint("ask ", round), ask); err != nil {
			return "", err
		}
		answer, ok, err := quorate.Receive[Review](ctx, job.Delivery, fmt.Sprint("review ", round), 3*day)
		if err != nil || !ok {
			return "", err
		}
		if answer.Approved {
			return once(ctx, job.Delivery, "publish", func(key string) (string, error) { return draft, h.Publish(ctx, draft, key) })
		}
		feedback = answer.Feedback
	}
}
