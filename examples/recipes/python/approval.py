"""A loop with a person's approval: revises a draft until a reviewer accepts it."""

import itertools
from dataclasses import dataclass
from datetime import timedelta
from functools import partial

import quorate
import services


@dataclass
class Review:
    approved: bool
    feedback: str = ""


q = quorate.Client()
app = quorate.App()
articles = quorate.Task("articles", str, str | None, message=Review, keep=timedelta(days=7))


def review(name: str, round: int, answer: Review) -> bool:
    """The round is the id, so a second answer to one draft cannot approve the next one."""
    article = q.task(articles).find_job(name)
    return article is not None and article.send(answer, id=f"round {round}")


@app.handler(articles)
def write_article(job: quorate.TaskJob[str, Review]) -> str | None:
    feedback = ""
    for round in itertools.count(1):
        draft = job.step(f"draft {round}", partial(services.write, job.data, feedback))
        key = job.idempotency_key(f"ask {round}")
        job.step(f"ask {round}", partial(services.ask_for_review, draft, round, key))
        answer = job.receive(f"review {round}", timeout=timedelta(days=3))
        if answer is None:
            break
        if answer.approved:
            job.step("publish", partial(services.publish, draft, job.idempotency_key("publish")))
            return draft
        feedback = answer.feedback
    return None


if __name__ == "__main__":
    app.run(q)
