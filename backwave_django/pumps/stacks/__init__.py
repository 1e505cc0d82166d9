"""Reads where threads and tasks are, and turns that into text.

``attempts.sampling`` knows which of them belong to an attempt, and ``pump.evidence`` gets the text
stored. All of this only observes. It never waits for a job, and keeps no frame, because a frame
would keep the job's cursors alive.
"""
