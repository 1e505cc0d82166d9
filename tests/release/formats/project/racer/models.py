from django.db import models


class Tenant(models.Model):
    id = models.IntegerField(primary_key=True)
    schema_name = models.TextField()

    def __str__(self):
        return self.schema_name
