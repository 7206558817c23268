/** Methods for access control: identities, grants and credentials. */

import { Count, Type } from "../../base/schema.ts";
import {
  AccessChange,
  AccessChangeOptions,
  AccessState,
  CredentialSchema,
  IdentificationSchema,
} from "../access-schemas.ts";
import { unary } from "../method.ts";
import { Empty, mutation } from "./fields.ts";

export const accessMethods = {
  /** Any master. Throws `unauthenticated` if the credential is unknown, expired or revoked. */
  identify: unary("identify", CredentialSchema, IdentificationSchema),
  access: unary("access", Empty, AccessState),
  changeAccess: unary(
    "changeAccess",
    Type.Object({ ...AccessChange.properties, ...mutation, ...AccessChangeOptions.properties }),
    // `warning` names the symbolic links that the change hides from everybody, or from its token.
    Type.Object({ version: Count, warning: Type.Optional(Type.String()) }),
  ),
};
