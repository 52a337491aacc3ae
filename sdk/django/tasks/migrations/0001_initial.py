"""Creates the table of tasks."""

from django.db import migrations, models

from tallymq.django.operations import CloseTable


class Migration(migrations.Migration):
    """The first migration."""

    initial = True
    operations = [  # noqa: RUF012 - Django's convention
        migrations.CreateModel(
            name="TaskRecord",
            fields=[
                ("id", models.CharField(max_length=32, primary_key=True, serialize=False)),
                ("path", models.TextField()),
                ("backend", models.TextField()),
                ("queue_name", models.CharField(max_length=255)),
                ("priority", models.SmallIntegerField()),
                ("run_after", models.DateTimeField(null=True)),
                ("arguments", models.TextField()),
                ("status", models.CharField(default="READY", max_length=16)),
                ("enqueued_at", models.DateTimeField()),
                ("started_at", models.DateTimeField(null=True)),
                ("last_attempted_at", models.DateTimeField(null=True)),
                ("finished_at", models.DateTimeField(null=True)),
                ("return_value", models.TextField(default="null")),
                ("errors", models.TextField(default="[]")),
                ("worker_ids", models.TextField(default="[]")),
                ("message_offset", models.BigIntegerField(null=True)),
                ("failures", models.SmallIntegerField(default=0)),
                ("workers_lost", models.SmallIntegerField(default=0)),
            ],
            options={
                "db_table": "tallymq_task",
                "indexes": [models.Index(fields=["status", "finished_at"], name="tallymq_task_finished")],
            },
        ),
        CloseTable("TaskRecord"),
    ]
