"""The values of the job that drafts a reply to a complaint."""

from dataclasses import dataclass
from enum import Enum


@dataclass(frozen=True)
class Complaint:
    customer: str
    product: str


class Verdict(Enum):
    APPROVED = "approved"
    DISCARDED = "discarded"


@dataclass(frozen=True)
class Reply:
    text: str
    verdict: Verdict
