"""Schedules, notifications and the limits of queues, with a real SMTP server and beside `systemd-analyze calendar`.

The recipes run real Dask, Ray, Spark, Optuna and Airflow. These take 1.2 GB in Cargo's target folder, which other users must
be able to read.

Needs: root.
"""
