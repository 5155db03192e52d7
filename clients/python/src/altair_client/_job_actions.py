"""Identifies the jobs and delayed records that an application retries or cancels."""

from typing import TypeAlias

from ._encoding import path_segment
from ._message import Message
from ._record import Receipt

Position: TypeAlias = str | Receipt | Message


def format_position(job: Position) -> str:
    if isinstance(job, str):
        return job
    if not isinstance(job, Receipt | Message):
        raise TypeError('the position must be a Receipt, a Message or text such as "jobs/5@8"')
    if job.offset is None:
        raise ValueError("the receipt has no offset, so the job has no position")
    return f"{job.topic}/{job.partition}@{job.offset}"


def format_position_or_schedule_id(job: Position) -> str:
    return job.schedule_id if isinstance(job, Receipt) and job.schedule_id else format_position(job)


def delayed_record_path(record: str | Receipt) -> str:
    schedule_id = record.schedule_id if isinstance(record, Receipt) else record
    if not schedule_id:
        raise ValueError("there is no schedule ID; to cancel a record that is not delayed, call cancel_job")
    return f"/schedules/{path_segment(schedule_id)}"
