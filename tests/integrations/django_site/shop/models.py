from django.db import models


class Invoice(models.Model):
    order = models.TextField(unique=True)

    def __str__(self):
        return self.order
